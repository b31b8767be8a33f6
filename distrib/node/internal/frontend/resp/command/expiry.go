package command

import "math"

// timeUnit is the meaning of a number that states an expiry.
type timeUnit struct {
	millis   int64 // per unit
	absolute bool  // counted from the Unix epoch instead of from now
}

var (
	seconds          = timeUnit{1000, false}
	milliseconds     = timeUnit{1, false}
	unixSeconds      = timeUnit{1000, true}
	unixMilliseconds = timeUnit{1, true}

	expiryUnits = map[string]timeUnit{"ex": seconds, "px": milliseconds, "exat": unixSeconds, "pxat": unixMilliseconds}
)

func (u timeUnit) origin(now int64) int64 {
	if u.absolute {
		return 0
	}
	return now
}

func invalidExpiry(command string) error {
	return Errorf("ERR invalid expire time in '%s' command", command)
}

// parse converts an argument of the named command to Unix milliseconds.
func (u timeUnit) parse(command string, arg []byte, now int64) (int64, error) {
	n, err := ParseInt(arg)
	if err != nil {
		return 0, err
	}
	if n > (math.MaxInt64-u.origin(now))/u.millis || n < math.MinInt64/u.millis {
		return 0, invalidExpiry(command)
	}
	return u.origin(now) + n*u.millis, nil
}

// parsePositive is like parse, but refuses an argument that is zero or negative.
func (u timeUnit) parsePositive(command string, arg []byte, now int64) (int64, error) {
	expires, err := u.parse(command, arg, now)
	if err == nil && expires <= u.origin(now) {
		return 0, invalidExpiry(command)
	}
	return expires, err
}

// expiryOption is the option of SET or GETEX that determines the expiry.
type expiryOption struct {
	name string // a key of expiryUnits, "keepttl", "persist" or ""
	arg  []byte
}

// parse reads the option at the start of args, and returns the remaining arguments. flag is the one
// option without an argument that the command accepts.
func (o *expiryOption) parse(args [][]byte, flag string) (rest [][]byte, err error) {
	name := Name(args[0])
	switch _, hasUnit := expiryUnits[name]; {
	case o.name != "" && o.name != name:
	case name == flag:
		o.name = name
		return args[1:], nil
	case hasUnit && len(args) > 1:
		o.name, o.arg = name, args[1]
		return args[2:], nil
	}
	return nil, ErrSyntax
}

// resolve returns the new Expires of e.
func (o *expiryOption) resolve(command string, e *Entry) (int64, error) {
	switch o.name {
	case "", "persist":
		return 0, nil
	case "keepttl":
		return e.Expires, nil
	}
	return expiryUnits[o.name].parsePositive(command, o.arg, e.Now)
}

func getAndExpire(e *Entry, args [][]byte) Reply {
	var o expiryOption
	var err error
	for len(args) > 0 {
		if args, err = o.parse(args, "persist"); err != nil {
			return ErrorReply(err)
		}
	}
	expires, err := o.resolve("getex", e)
	if err != nil {
		return ErrorReply(err)
	}
	old := get(e, nil)
	if e.Exists && o.name != "" && expires != e.Expires {
		e.setExpiry(expires)
	}
	return old
}

// expireCondition holds the options of EXPIRE.
type expireCondition struct{ nx, xx, gt, lt bool }

func parseExpireCondition(args [][]byte) (c expireCondition, err error) {
	for _, arg := range args {
		flag := map[string]*bool{"nx": &c.nx, "xx": &c.xx, "gt": &c.gt, "lt": &c.lt}[Name(arg)]
		if flag == nil {
			return c, Errorf("ERR Unsupported option %.64s", arg)
		}
		*flag = true
	}
	switch {
	case c.nx && (c.xx || c.gt || c.lt):
		return c, Error("ERR NX and XX, GT or LT options at the same time are not compatible")
	case c.gt && c.lt:
		return c, Error("ERR GT and LT options at the same time are not compatible")
	}
	return c, nil
}

// allows reports whether the expiry may change from old, where 0 means never.
func (c expireCondition) allows(old, expires int64) bool {
	if old == 0 {
		return !c.xx && !c.gt
	}
	return !c.nx && (!c.gt || expires > old) && (!c.lt || expires < old)
}

// expire returns EXPIRE or one of its variants.
func expire(name string, u timeUnit) func(*Entry, [][]byte) Reply {
	return func(e *Entry, args [][]byte) Reply {
		condition, err := parseExpireCondition(args[1:])
		if err != nil {
			return ErrorReply(err)
		}
		expires, err := u.parse(name, args[0], e.Now)
		if err != nil {
			return ErrorReply(err)
		}
		if !e.Exists || !condition.allows(e.Expires, expires) {
			return Int(0)
		}
		e.setExpiry(max(expires, 1)) // 0 would mean never
		return Int(1)
	}
}

func persist(e *Entry, _ [][]byte) Reply {
	if e.Expires == 0 {
		return Int(0)
	}
	e.setExpiry(0)
	return Int(1)
}

// expiryIn returns TTL or one of its variants.
func expiryIn(u timeUnit) func(*Entry, [][]byte) Reply {
	return func(e *Entry, _ [][]byte) Reply {
		switch {
		case !e.Exists:
			return Int(-2)
		case e.Expires == 0:
			return Int(-1)
		}
		millis := uint64(max(e.Expires-u.origin(e.Now), 0))
		return Int(int64((millis + uint64(u.millis)/2) / uint64(u.millis)))
	}
}
