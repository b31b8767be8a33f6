// Package adapter defines the interface through which kvbench drives a storage engine, and
// implements it for Cambium. Package perf/peers implements it for Pebble, Badger and RocksDB.
//
//	open, err := adapter.BuiltIn().Find("cambium")
//	e, err := open(dir, cfg)
//	err = e.Put(key, value)
//
// An Engine is safe for concurrent use. Optional features are separate interfaces: JobReporter and
// MultiGetter.
package adapter
