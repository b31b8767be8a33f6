// Package command implements the Redis commands on keys as functions of their keys' states.
//
//	call, err := command.Parse(args) // for example INCR hits
//	entry := command.Entry{Now: now} // the state of the key "hits"
//	reply := call.Apply(&entry)
//	if entry.Written { ... }         // store the new state
//
// The package performs no I/O. The server, its transactions and the script workers all use it, so a
// command behaves the same in each. The reference is https://valkey.io/commands. The commands are
// deterministic, except for those that choose random members, such as SPOP.
//
// The functions never modify the bytes of an argument or a value. They are safe for concurrent use
// on different entries.
package command

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"

	"github.com/cambiumdb/cambium/distrib"
)

// Entry is the state of one key.
type Entry struct {
	Exists  bool
	Type    distrib.Type
	Value   []byte
	Expires int64 // in Unix milliseconds; 0 if the value never expires
	Now     int64 // the cluster's time, in Unix milliseconds
	Written bool  // a command has set or deleted the key

	Random *rand.Rand // if not nil, the next command chooses its random members with it
}

// Keyspace holds the entries on which a call operates.
type Keyspace interface {
	// Entry returns the same pointer for equal keys. For a nil key it returns any entry that has
	// the time.
	Entry(key []byte) *Entry
}

// Entry makes e the Keyspace of a call whose keys are all the key of e.
func (e *Entry) Entry([]byte) *Entry { return e }

// set stores a string. expires is as in setExpiry.
func (e *Entry) set(value []byte, expires int64) {
	*e = Entry{Exists: true, Value: value, Now: e.Now}
	e.setExpiry(expires)
}

// setExpiry sets Expires. If that time has passed, it deletes the key instead.
func (e *Entry) setExpiry(expires int64) {
	e.Expires = expires
	e.Written = true
	if expires != 0 && expires <= e.Now {
		e.delete()
	}
}

func (e *Entry) delete() { *e = Entry{Now: e.Now, Written: true} }

// Access says how a command depends on its keys.
type Access uint8

// The kinds of access.
const (
	Read      Access = iota // never writes
	Overwrite               // writes, and does not depend on the old state
	Delete                  // deletes, and only its reply depends on the old state
	Modify                  // may write a state that depends on the old one
)

// keyLayout is the position of a command's keys among its arguments.
type keyLayout uint8

const (
	firstKey keyLayout = iota // the first argument
	noKey
	allKeys  // every argument
	keyPairs // every other argument
	twoKeys  // a source and a destination
)

// spec describes a command.
type spec struct {
	// arity is the number of arguments including the name, or its negated minimum.
	arity  int
	access Access
	// run executes the command on one key. args are the arguments that follow the key.
	run  func(e *Entry, args [][]byte) Reply
	keys keyLayout
	// allocates, if not nil, implements Call.Allocates. Its arguments are those of run.
	allocates func(e *Entry, args [][]byte) int
	// combine merges the replies for the single keys of allKeys and keyPairs.
	combine func([]Reply) Reply
	// runAll and allocatesAll replace run and allocates for a command that needs its keys at once.
	runAll       func(Call, Keyspace) Reply
	allocatesAll func(Call, Keyspace) int
}

var specs = withCollections(map[string]*spec{
	"get":      {arity: 2, run: onString(get)},
	"mget":     {arity: -2, run: get, keys: allKeys, combine: list},
	"strlen":   {arity: 2, run: onString(strlen)},
	"getrange": {arity: 4, run: onString(getRange), allocates: valueSize},
	"substr":   {arity: 4, run: onString(getRange), allocates: valueSize},
	"getbit":   {arity: 3, run: onString(getBit)},
	"exists":   {arity: -2, run: exists, keys: allKeys, combine: sum},
	"touch":    {arity: -2, run: exists, keys: allKeys, combine: sum},
	"type":     {arity: 2, run: keyType},

	"set":      {arity: -3, access: Modify, run: set},
	"setex":    {arity: 4, access: Overwrite, run: setWithExpiry("setex", seconds)},
	"psetex":   {arity: 4, access: Overwrite, run: setWithExpiry("psetex", milliseconds)},
	"mset":     {arity: -3, access: Overwrite, run: set, keys: keyPairs, combine: func([]Reply) Reply { return OK }},
	"setnx":    {arity: 3, access: Modify, run: setIfAbsent},
	"msetnx":   {arity: -3, access: Modify, runAll: setIfAllAbsent, keys: keyPairs},
	"getset":   {arity: 3, access: Modify, run: onString(getSet)},
	"getdel":   {arity: 2, access: Modify, run: onString(getDelete)},
	"getex":    {arity: -2, access: Modify, run: onString(getAndExpire)},
	"append":   {arity: 3, access: Modify, run: onString(appendValue), allocates: appendedSize},
	"setrange": {arity: 4, access: Modify, run: onString(setRange), allocates: sizeWithRange},
	"setbit":   {arity: 4, access: Modify, run: onString(setBit), allocates: sizeWithBit},
	"del":      {arity: -2, access: Delete, run: deleteKey, keys: allKeys, combine: sum},
	"unlink":   {arity: -2, access: Delete, run: deleteKey, keys: allKeys, combine: sum},
	"delifeq":  {arity: 3, access: Modify, run: onString(deleteIfEqual)},

	"rename":    {arity: 3, access: Modify, runAll: rename, keys: twoKeys},
	"renamenx":  {arity: 3, access: Modify, runAll: renameIfAbsent, keys: twoKeys},
	"copy":      {arity: -3, access: Modify, runAll: copyKey, keys: twoKeys},
	"lmove":     {arity: 5, access: Modify, runAll: moveElement, keys: twoKeys, allocatesAll: moveSize},
	"rpoplpush": {arity: 3, access: Modify, runAll: moveElement, keys: twoKeys, allocatesAll: moveSize},
	"smove":     {arity: 4, access: Modify, runAll: moveMember, keys: twoKeys, allocatesAll: moveSize},

	"incr":        {arity: 2, access: Modify, run: onString(increment(1))},
	"incrby":      {arity: 3, access: Modify, run: onString(increment(1))},
	"decr":        {arity: 2, access: Modify, run: onString(increment(-1))},
	"decrby":      {arity: 3, access: Modify, run: onString(increment(-1))},
	"incrbyfloat": {arity: 3, access: Modify, run: incrementFloat},

	"expire":      {arity: -3, access: Modify, run: expire("expire", seconds)},
	"pexpire":     {arity: -3, access: Modify, run: expire("pexpire", milliseconds)},
	"expireat":    {arity: -3, access: Modify, run: expire("expireat", unixSeconds)},
	"pexpireat":   {arity: -3, access: Modify, run: expire("pexpireat", unixMilliseconds)},
	"persist":     {arity: 2, access: Modify, run: persist},
	"ttl":         {arity: 2, run: expiryIn(seconds)},
	"pttl":        {arity: 2, run: expiryIn(milliseconds)},
	"expiretime":  {arity: 2, run: expiryIn(unixSeconds)},
	"pexpiretime": {arity: 2, run: expiryIn(unixMilliseconds)},

	"ping": {arity: -1, run: ping, keys: noKey},
	"echo": {arity: 2, run: ping, keys: noKey},
	"time": {arity: 1, run: currentTime, keys: noKey},
	// Clients can subscribe only to Sentinel's channels, on which only the server publishes.
	"publish": {arity: 3, run: func(*Entry, [][]byte) Reply { return Int(0) }, keys: noKey},
})

// stateErrors are the errors for an absent key that do not mean an invalid argument.
var stateErrors = []Error{errNoKey, errValueTooLarge, errCollectionTooLarge}

// onType restricts a command to absent keys and those of type t. Redis reports invalid arguments
// before a wrong type, so onType first tries them on an absent key.
func onType(t distrib.Type, run func(*Entry, [][]byte) Reply) func(*Entry, [][]byte) Reply {
	return func(e *Entry, args [][]byte) Reply {
		if !e.Exists || e.Type == t {
			return run(e, args)
		}
		if reply := run(&Entry{Now: e.Now}, args); reply.IsError() && !slices.Contains(stateErrors, Error(reply.Bytes)) {
			return reply
		}
		return errWrongType.Reply()
	}
}

func onString(run func(*Entry, [][]byte) Reply) func(*Entry, [][]byte) Reply {
	return onType(distrib.TypeString, run)
}

// Names returns the names of all commands, in lowercase and sorted.
func Names() []string { return slices.Sorted(maps.Keys(specs)) }

// Info returns a command's entry in the reply to COMMAND, or Null if there is no such command.
func Info(name string) Reply {
	s := specs[name]
	if s == nil {
		return Null
	}
	flag := "write"
	if s.access == Read {
		flag = "readonly"
	}
	keys := [...][3]int64{firstKey: {1, 1, 1}, allKeys: {1, -1, 1}, keyPairs: {1, -1, 2}, twoKeys: {1, 2, 1}}[s.keys]
	return Array(Text(name), Int(int64(s.arity)), Array(Status(flag)), Int(keys[0]), Int(keys[1]), Int(keys[2]))
}

// Call is a command with its arguments.
type Call struct {
	Database int // the connection's database, which the caller sets

	spec *spec
	name string
	args [][]byte // without the name
}

// Parse looks up the command args[0], and checks its number of arguments and its keys. The error is
// an Error. The call retains args.
func Parse(args [][]byte) (Call, error) {
	name := Name(args[0])
	c := Call{spec: specs[name], name: name, args: args[1:]}
	if c.spec == nil {
		return c, unknownCommand(args[0])
	}
	if err := CheckArity(name, c.spec.arity, args); err != nil {
		return c, err
	}
	if c.spec.keys == keyPairs && len(c.args)%2 != 0 {
		return c, ArityError(name)
	}
	for _, key := range c.Keys() {
		if err := distrib.CheckKey(key); err != nil {
			return c, Errorf("ERR %v", err)
		}
	}
	return c, nil
}

// HasOneKey reports whether the first argument of a command is its only key.
func HasOneKey(name []byte) bool {
	s := specs[Name(name)]
	return s != nil && s.keys == firstKey
}

// Name returns a command name or an option in lowercase. It shortens one that is too long to exist.
func Name(arg []byte) string { return strings.ToLower(string(arg[:min(len(arg), 64)])) }

// CheckArity returns an Error unless len(args), including the name, equals arity. A negative arity
// is a minimum.
func CheckArity(name string, arity int, args [][]byte) error {
	if (arity >= 0 && len(args) != arity) || len(args) < -arity {
		return ArityError(name)
	}
	return nil
}

// ArityError returns the error for a wrong number of arguments.
func ArityError(name string) Error {
	return Errorf("ERR wrong number of arguments for '%s' command", name)
}

// Access returns how the call depends on its keys.
func (c Call) Access() Access {
	if c.name == "set" {
		if o, err := parseSetOptions(c.args[2:]); err != nil || !o.dependsOnEntry() {
			return Overwrite
		}
	}
	return c.spec.access
}

// Keys returns the keys of the call in their order, including duplicates.
func (c Call) Keys() [][]byte {
	switch c.spec.keys {
	case noKey:
		return nil
	case firstKey:
		return c.args[:1]
	case twoKeys:
		return c.args[:2]
	case allKeys:
		return c.args
	}
	keys := make([][]byte, len(c.args)/2)
	for i := range keys {
		keys[i] = c.args[2*i]
	}
	return keys
}

// Allocates returns the most bytes that Apply allocates, apart from a small amount for each
// argument.
func (c Call) Allocates(keys Keyspace) int {
	switch {
	case c.spec.allocatesAll != nil:
		return c.spec.allocatesAll(c, keys)
	case c.spec.allocates != nil:
		return c.spec.allocates(keys.Entry(c.args[0]), c.args[1:])
	}
	return 0
}

// Apply executes the call. keys must have all of its keys.
func (c Call) Apply(keys Keyspace) Reply {
	switch {
	case c.spec.runAll != nil:
		return c.spec.runAll(c, keys)
	case c.spec.keys == noKey:
		return c.spec.run(keys.Entry(nil), c.args)
	case c.spec.keys == firstKey:
		return c.spec.run(keys.Entry(c.args[0]), c.args[1:])
	}
	names := c.Keys()
	parts := make([]Reply, len(names))
	for i, key := range names {
		parts[i] = c.ApplyPart(i, keys.Entry(key))
	}
	return c.Combine(parts)
}

// IsSeparable reports whether the call can also run key by key, with ApplyPart and Combine.
func (c Call) IsSeparable() bool { return c.spec.combine != nil }

// ApplyPart executes the part of a separable call that concerns Keys()[i].
func (c Call) ApplyPart(i int, e *Entry) Reply {
	if c.spec.keys == keyPairs {
		return c.spec.run(e, c.args[2*i+1:2*i+2])
	}
	return c.spec.run(e, nil)
}

// Combine returns the reply of a call, given the result of ApplyPart for each of its keys.
func (c Call) Combine(parts []Reply) Reply {
	if i := slices.IndexFunc(parts, Reply.IsError); i >= 0 {
		return parts[i]
	}
	return c.spec.combine(parts)
}

func list(parts []Reply) Reply { return Array(parts...) }

func sum(parts []Reply) Reply {
	total := int64(0)
	for _, p := range parts {
		total += p.Int
	}
	return Int(total)
}

func ping(_ *Entry, args [][]byte) Reply {
	switch len(args) {
	case 0:
		return Status("PONG")
	case 1:
		return Bulk(args[0])
	}
	return ArityError("ping").Reply()
}

func currentTime(e *Entry, _ [][]byte) Reply {
	return Array(Text(fmt.Sprint(e.Now/1000)), Text(fmt.Sprint(e.Now%1000*1000)))
}

// ParseInt parses a signed 64-bit integer as strictly as Redis does: it refuses spaces, a plus sign
// and leading zeros. The error is ErrNotInteger.
func ParseInt(b []byte) (int64, error) {
	const maxDigits = len("-9223372036854775808")
	if len(b) <= maxDigits {
		if n, err := strconv.ParseInt(string(b), 10, 64); err == nil && strconv.FormatInt(n, 10) == string(b) {
			return n, nil
		}
	}
	return 0, ErrNotInteger
}
