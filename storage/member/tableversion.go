package member

import (
	"encoding/binary"
	"errors"

	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// A TableVersion is the version of the users and roles that authorized a request.
type TableVersion = evaluate.TableVersion

// checkVersion returns evaluate.ErrRecordsChanged if this member has applied a newer version of the table than v.
func (rs *records) checkVersion(v TableVersion) error {
	if v.Table == "" {
		return nil
	}
	version, _, err := rs.get(v.Table)
	if err == nil && version > v.Version {
		err = evaluate.ErrRecordsChanged
	}
	return err
}

// appendTableVersion encodes v for another member.
func appendTableVersion(dst []byte, v TableVersion) []byte {
	dst = binary.AppendUvarint(dst, uint64(v.Version))
	return append(binary.AppendUvarint(dst, uint64(len(v.Table))), v.Table...)
}

// decodeTableVersion decodes the output of appendTableVersion, and also returns the bytes that follow it.
func decodeTableVersion(data []byte) (v TableVersion, rest []byte, err error) {
	version, n := binary.Uvarint(data)
	data = data[max(n, 0):]
	size, k := binary.Uvarint(data)
	data = data[max(k, 0):]
	if n <= 0 || k <= 0 || size > uint64(len(data)) {
		return v, nil, errors.New("member: malformed request: cannot decode a table version")
	}
	return TableVersion{Table: string(data[:size]), Version: int64(version)}, data[size:], nil
}
