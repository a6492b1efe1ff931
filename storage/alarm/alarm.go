package alarm

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
)

// Table is the name of the alarm table in core's records.
const Table = "alarms"

// Kind is the type of an alarm. The values are those of etcdserverpb.AlarmType.
type Kind int32

// The kinds of alarms.
const (
	NoSpace Kind = 1
	Corrupt Kind = 2
)

var kinds = [...]string{NoSpace: "NOSPACE", Corrupt: "CORRUPT"}

// String returns the name that etcd uses for k.
func (k Kind) String() string {
	if k > 0 && int(k) < len(kinds) {
		return kinds[k]
	}
	return strconv.Itoa(int(k))
}

// Alarm is a raised alarm.
type Alarm struct {
	Kind   Kind
	Member uint64
}

// Row returns the name of the alarm's row in Table.
func (a Alarm) Row() string {
	return a.Kind.String() + "/" + strconv.FormatUint(a.Member, 16)
}

// Parse returns the alarm that a row's name encodes, or false if the name is invalid.
func Parse(row string) (a Alarm, ok bool) {
	kind, id, _ := strings.Cut(row, "/")
	k := slices.Index(kinds[:], kind)
	member, err := strconv.ParseUint(id, 16, 64)
	return Alarm{Kind(k), member}, k > 0 && err == nil
}

// In etcd's alarm bucket the values are empty. The keys are encoded etcdserverpb.AlarmMember messages.
const (
	bucket      = "alarm"
	fieldMember = 1
	fieldKind   = 2
)

// Buckets converts the alarm table to etcd's alarm bucket.
func Buckets(rows map[string][]byte) map[string]map[string][]byte {
	out := map[string][]byte{}
	for row := range rows {
		a, ok := Parse(row)
		if !ok {
			continue
		}
		var key []byte
		if a.Member != 0 {
			key = protowire.AppendVarint(protowire.AppendTag(key, fieldMember, protowire.VarintType), a.Member)
		}
		key = protowire.AppendVarint(protowire.AppendTag(key, fieldKind, protowire.VarintType), uint64(a.Kind))
		out[string(key)] = nil
	}
	return map[string]map[string][]byte{bucket: out}
}

// FromBuckets reads the alarms from an etcd snapshot. It returns their row names in the alarm table, such as
// "NOSPACE/1a2b".
func FromBuckets(buckets map[string]map[string][]byte) ([]string, error) {
	var rows []string
	for _, key := range slices.Sorted(maps.Keys(buckets[bucket])) {
		a, err := decode([]byte(key))
		if err != nil {
			return nil, fmt.Errorf("alarm: cannot decode etcd's alarm record %x: %w", key, err)
		}
		if a.Kind == NoSpace || a.Kind == Corrupt { // etcd stores other kinds too, but they have no effect.
			rows = append(rows, a.Row())
		}
	}
	return rows, nil
}

func decode(b []byte) (a Alarm, err error) {
	for len(b) > 0 {
		field, kind, n := protowire.ConsumeTag(b)
		if n < 0 {
			return a, protowire.ParseError(n)
		}
		b = b[n:]
		if n = protowire.ConsumeFieldValue(field, kind, b); n < 0 {
			return a, protowire.ParseError(n)
		}
		if kind == protowire.VarintType {
			v, _ := protowire.ConsumeVarint(b)
			switch field {
			case fieldMember:
				a.Member = v
			case fieldKind:
				a.Kind = Kind(v)
			default: // Ignore a field that a newer etcd has added.
			}
		}
		b = b[n:]
	}
	return a, nil
}
