package member

import (
	"encoding/binary"
	"errors"

	"github.com/pebbledash/pebbledash/pkg/wire"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// checkVersion returns evaluate.ErrRecordsChanged if this member's copy of v.Table is newer than v.Version.
func (rs *records) checkVersion(v evaluate.TableVersion) error {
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
func appendTableVersion(dst []byte, v evaluate.TableVersion) []byte {
	dst = binary.AppendUvarint(dst, uint64(v.Version))
	return append(binary.AppendUvarint(dst, uint64(len(v.Table))), v.Table...)
}

// decodeTableVersion decodes a table version that appendTableVersion encoded. It also returns the remaining bytes.
func decodeTableVersion(data []byte) (v evaluate.TableVersion, rest []byte, err error) {
	r := wire.NewReader(data)
	version, table := r.Int(), r.Bytes()
	if r.Err() != nil {
		return v, nil, errors.New("member: malformed request: cannot decode a table version")
	}
	return evaluate.TableVersion{Table: string(table), Version: version}, r.Rest(), nil
}
