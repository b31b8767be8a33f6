// Package hotkey has the mechanisms that find heavily used keys and protect the other keys from
// them. They are independent of each other, and know nothing about replicas or quorums.
//
//   - A Detector estimates which keys have the most operations and bytes.
//   - A Batcher groups the concurrent reads of a key, so that one operation can serve them all.
//
// Typical use:
//
//	d := hotkey.NewDetector(time.Now)
//	d.Record(hotkey.Read, key, len(value))
//	hottest := d.Top(hotkey.Read)
//
// The package starts no goroutines and reads no clock of its own, so the simulator can run it. All
// types are safe for concurrent use.
package hotkey
