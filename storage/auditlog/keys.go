package auditlog

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/route"
)

// The first byte of a key selects one of these tables; see doc.go.
const (
	tableCursors  = 'c'
	tableFloor    = 'f'
	tableOutbox   = 'o'
	tableRequests = 'r'
)

// durationClasses divides requests into fast ones (up to 2 seconds) and slow ones (up to 2 minutes). Each class is
// stored separately, sorted by end time.
//
// This speeds up the search for requests that were running at time T. If such a request was fast, it ended by T + 2
// seconds. So the search can skip all later fast requests.
var durationClasses = [...]time.Duration{2 * time.Second, 2 * time.Minute}

// row is an encoded request.
type row struct {
	key, value []byte
}

var errNoObject = errors.New("auditlog: not the storage key of a Kubernetes resource")

func newRow(planes *route.Planes, r *Request) (row, error) {
	resource := planes.ResourcePath([]byte(r.Key))
	if resource == nil {
		return row{}, errNoObject
	}
	value, err := json.Marshal(r)
	if err != nil {
		return row{}, err
	}
	class := 0
	if r.End-r.Start > durationClasses[0].Milliseconds() {
		class = 1
	}
	sum := sha256.Sum256(value)
	key := append(requestKey(resource, minuteOf(r.End), r.Key[len(resource):], class, r.End), sum[:8]...)
	return row{key: engine.AppendPrefix(key), value: value}, nil
}

func minuteOf(millis int64) int64 { return max(millis, 0) / time.Minute.Milliseconds() }

// minuteKey returns the Pebble key prefix for one resource and one minute. Requests are filed by their end time.
func minuteKey(resource []byte, minute int64) []byte {
	return binary.BigEndian.AppendUint64(append(append([]byte{tableRequests}, resource...), 0), uint64(minute))
}

// boundsBefore returns the key range of a resource's requests that ended before the given minute.
func boundsBefore(resource string, minute int64) (lower, upper []byte) {
	return engine.AppendPrefix(minuteKey([]byte(resource), 0)), engine.AppendPrefix(minuteKey([]byte(resource), minute))
}

func requestKey(resource []byte, minute int64, name string, class int, end int64) []byte {
	return binary.BigEndian.AppendUint64(append(append(minuteKey(resource, minute), name...), 0, byte(class)), uint64(max(end, 0)))
}

// numberKey returns the key of row n in a table that is keyed by an integer: tableCursors, tableFloor or tableOutbox.
func numberKey(table byte, n uint64) []byte {
	return engine.AppendPrefix(binary.BigEndian.AppendUint64([]byte{table}, n))
}

func tableBounds(table byte) *engine.IterOptions {
	return &engine.IterOptions{LowerBound: engine.AppendPrefix([]byte{table}), UpperBound: engine.AppendPrefix([]byte{table + 1})}
}
