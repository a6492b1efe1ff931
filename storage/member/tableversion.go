package member

import (
	"encoding/binary"
	"errors"

	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// A TableVersion identifies one version of a table of records, such as the table of users and roles. A request carries
// the version that was used to check its permissions, so that it can be refused if the table changes. The zero value
// means that no check was made.
type TableVersion struct {
	Table   string
	Version int64
}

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

// isCurrentInCache reports whether v is up to date, judging by this member's cached copy of the table. To avoid
// blocking, it returns false on a cache miss. The zero TableVersion is always up to date.
func (rs *records) isCurrentInCache(v TableVersion) bool {
	t := rs.all()[v.Table]
	return v.Table == "" || t != nil && t.version <= v.Version
}

// append encodes v for another member.
func (v TableVersion) append(dst []byte) []byte {
	dst = binary.AppendUvarint(dst, uint64(v.Version))
	return append(binary.AppendUvarint(dst, uint64(len(v.Table))), v.Table...)
}

// decodeTableVersion decodes the output of TableVersion.append, and also returns the bytes that follow it.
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
