package entity

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
)

// blobEntity has the default column and the expiry time in blobs V and E, and an inline column z.
const blobEntity = "\x02\x03\x03\x03\x0f" + "\x11\x11\x01" + "\x00\x0e\x01" + "\x01\x01\x02" + expiryColumn + "z" + "VEzz"

func TestInline(t *testing.T) {
	const millis = "\x07\x00\x00\x00\x00\x00\x00\x00"
	var fetched string
	fetch := func(index []byte) ([]byte, error) {
		fetched += string(index)
		return []byte(map[string]string{"V": "value", "E": millis}[string(index)]), nil
	}
	b, err := Inline([]byte(blobEntity), ExpiryOnly, fetch)
	require.NoError(t, err)
	require.Equal(t, columns(expiryColumn, millis), b)
	require.Equal(t, "E", fetched)
	b, err = Inline([]byte(blobEntity), AllColumns, fetch)
	require.NoError(t, err)
	require.Equal(t, columns("", "value", expiryColumn, millis, "z", "zz"), b)

	failed := errors.New("read failed")
	_, err = Inline([]byte(blobEntity), AllColumns, func([]byte) ([]byte, error) { return nil, failed })
	require.Equal(t, failed, err)
}

func TestDecodeLaterVersions(t *testing.T) {
	e, err := Decode([]byte("\x02\x01\x01\x01\x00\x01\x00\x01v"))
	require.NoError(t, err)
	require.Equal(t, Entity{Value: []byte("v")}, e)
	for feature, b := range map[string]string{
		"blob file": blobEntity,
		"version 3": "\x03",
		"type 0x02": "\x02\x01\x01\x01\x00\x02\x00\x01v",
	} {
		_, err := Decode([]byte(b))
		require.ErrorIs(t, err, corrupt.ErrUnsupported)
		require.ErrorContains(t, err, feature)
	}
	for n := range len(blobEntity) {
		_, err := Columns([]byte(blobEntity[:n]))
		require.ErrorIs(t, err, ErrMalformed, "%d bytes", n)
	}
	_, err = Columns([]byte(blobEntity + "x"))
	require.ErrorIs(t, err, ErrMalformed)
}
