package corrupt

// Owner names the program that a directory belongs to. The engine's refusal of such a directory
// wraps the Owner, so that errors.As finds it.
type Owner string

// The owners whose databases kvctl db import reads.
const (
	LevelDB      Owner = "LevelDB or goleveldb"
	Pebble       Owner = "Pebble"
	Badger       Owner = "Badger"
	Bolt         Owner = "bbolt"
	BackupEngine Owner = "RocksDB's BackupEngine"
)

// Error returns the name of the program.
func (o Owner) Error() string { return string(o) }

// Importable reports whether kvctl db import reads the databases of o.
func (o Owner) Importable() bool {
	return o == LevelDB || o == Pebble || o == Badger || o == Bolt || o == BackupEngine
}
