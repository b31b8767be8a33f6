package command

var setCommands = map[string]collectionSpec{
	"smembers":    {2, Read, allNames(KindSet)},
	"scard":       {2, Read, length},
	"sismember":   {3, Read, hasMember},
	"smismember":  {-3, Read, forEachName(hasMember)},
	"srandmember": {-2, Read, sample("")},
	"sscan":       {-3, Read, scanMembers},

	"sadd": {-3, Modify, addNames},
	"srem": {-3, Modify, removeNames},
	"spop": {-2, Modify, popRandom},
}

func addNames(c *members, args [][]byte) (Reply, error) {
	before := len(c.list)
	for _, name := range args {
		c.put(member{Name: name})
	}
	return Int(int64(len(c.list) - before)), nil
}

func popRandom(c *members, args [][]byte) (Reply, error) {
	count, err := parseCount(args)
	if err != nil {
		return Null, err
	}
	c.shuffleHead(count)
	popped := c.pop(head, count)
	if len(args) == 0 {
		return c.firstName(popped), nil
	}
	return c.names(KindSet, popped), nil
}
