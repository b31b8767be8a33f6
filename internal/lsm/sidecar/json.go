package sidecar

import (
	"bytes"
	"encoding/json"
	"fmt"
	"hash/crc32"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
)

// EncodeJSON returns a checksummed text file that holds v. Its first line is format, which names
// the kind of file and its version, followed by the CRC-32C of format and of the remaining lines.
func EncodeJSON(format string, v any) ([]byte, error) {
	body, err := json.MarshalIndent(v, "", " ")
	if err != nil {
		return nil, err
	}
	body = append(body, '\n')
	return append(append(jsonHeader([]byte(format), body), '\n'), body...), nil
}

func jsonHeader(format, body []byte) []byte {
	return fmt.Appendf(nil, "%s %08x", format, crc32.Update(crc32.Checksum(format, castagnoli), castagnoli, body))
}

// DecodeJSON decodes a file from EncodeJSON into v. Damage produces a corrupt.Error that names
// path. For an intact file of another format, the error matches corrupt.ErrUnsupported.
func DecodeJSON(path, format string, b []byte, v any) error {
	header, body, _ := bytes.Cut(b, []byte{'\n'})
	found := header[:max(0, bytes.LastIndexByte(header, ' '))]
	if !bytes.Equal(header, jsonHeader(found, body)) {
		return corrupt.Errorf(path, -1, "checksum mismatch")
	}
	err := json.Unmarshal(body, v)
	if string(found) != format {
		err = corrupt.Unsupportedf("file format %q", found)
	}
	if err != nil {
		return corrupt.Wrap(path, -1, err)
	}
	return nil
}
