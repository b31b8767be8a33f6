package readcache

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
)

var (
	origin = time.Unix(1000, 0)
	key    = Key{Key: "k"}
)

func at(millis int) time.Time { return origin.Add(time.Duration(millis) * time.Millisecond) }

func response(value string, ageMillis uint32) *api.GetResponse {
	return &api.GetResponse{Siblings: []*api.Sibling{{Value: []byte(value)}}, AgeMs: ageMillis}
}

// TestAge checks that the age of a response counts towards that of its copy.
func TestAge(t *testing.T) {
	c := New(1 << 20)
	c.Put(key, at(100), response("v", 30))
	require.Nil(t, c.Get(key, at(170).Add(1), 100*time.Millisecond, 0))
	found := c.Get(key, at(170), 100*time.Millisecond, 0)
	require.EqualValues(t, 100, found.Response(at(170)).AgeMs)
	require.EqualValues(t, 31, found.Response(at(100).Add(1)).AgeMs, "rounded up")
	require.Zero(t, found.Response(at(0)).AgeMs, "the get started before the copy was read")
}

// TestSlowRead checks that a read that finishes late does not replace a more recent copy.
func TestSlowRead(t *testing.T) {
	c := New(1 << 20)
	value := func() string {
		return string(c.Get(key, at(500), time.Second, 0).Response(at(500)).Siblings[0].Value)
	}
	c.Put(key, at(200), response("second", 0))
	c.Put(key, at(100), response("first", 0))
	c.Put(key, at(300), response("from an old copy", 150))
	require.Equal(t, "second", value())
	c.Put(key, at(300), response("third", 0))
	require.Equal(t, "third", value())
}

func TestExpiry(t *testing.T) {
	c := New(1 << 20)
	c.Put(key, at(0), &api.GetResponse{Siblings: []*api.Sibling{{ExpiresMs: 90}, {ExpiresMs: 70}, {}}})
	require.NotNil(t, c.Get(key, at(0), time.Second, 69))
	require.Nil(t, c.Get(key, at(0), time.Second, 70))
	require.Nil(t, c.Get(key, at(0), time.Second, UnknownTime))
	c.Put(key, at(1), response("no TTL", 0))
	require.NotNil(t, c.Get(key, at(1), time.Second, UnknownTime))
}

func TestEviction(t *testing.T) {
	const size = 16 << 10
	c := New(size)
	has := func(k string) bool { return c.Get(Key{Key: k}, at(100), time.Second, 0) != nil }
	for i := range 100 {
		require.True(t, c.Put(Key{Key: strconv.Itoa(i)}, at(i), response(string(make([]byte, 1000)), 0)))
		require.True(t, has("0"), "a copy that is in use stays")
		_, bytes := c.Size()
		require.LessOrEqual(t, bytes, size)
	}
	require.False(t, has("1"))
	require.True(t, has("99"))

	require.False(t, c.Put(Key{Key: "99"}, at(100), response(string(make([]byte, size/4)), 0)))
	require.False(t, has("99"), "a value that is too large drops its predecessor")

	c.Trim(at(2000), time.Second)
	copies, bytes := c.Size()
	require.Zero(t, copies)
	require.Zero(t, bytes)
}
