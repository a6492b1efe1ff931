package datadir

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
)

// checksumKey begins the last field of a JSON object in a file. The field's value is the CRC-32C of all bytes before the
// key, in hexadecimal. Older releases ignore the field, and write none.
const checksumKey = `"crc32c":"`

// encodeChecked encodes a struct as JSON with a checksum.
func encodeChecked(v any) []byte {
	encoded, err := json.Marshal(v)
	if err != nil {
		panic(err) // The structs of this package always encode.
	}
	fields := bytes.TrimSuffix(encoded, []byte("}"))
	if len(fields) > len("{") {
		fields = append(fields, ',')
	}
	return withChecksum(fields)
}

func withChecksum(fields []byte) []byte {
	return fmt.Appendf(nil, `%s%s%08x"}`, fields, checksumKey, crc32.Checksum(fields, crc32.MakeTable(crc32.Castagnoli)))
}

// decodeChecked reverses encodeChecked. It also accepts JSON without a checksum.
func decodeChecked(content []byte, v any) error {
	content = bytes.TrimSpace(content)
	if i := bytes.LastIndex(content, []byte(checksumKey)); i >= 0 && !bytes.Equal(content, withChecksum(content[:i])) {
		return errors.New("wrong checksum")
	}
	return json.Unmarshal(content, v)
}
