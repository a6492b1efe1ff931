package link

import (
	"context"
	"encoding/binary"
	"errors"

	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
)

// LatestRecords is like [records.Cache.Get], but includes every change acknowledged before the call. If this
// member fails to catch up, the error comes with the version that it lacks.
func (sl *Sequencer) LatestRecords(ctx context.Context, table string) (version int64, rows map[string][]byte, err error) {
	reply, err := sl.CallIdempotent(ctx, peerapi.MethodRecords, []byte(table))
	if err != nil {
		return 0, nil, err
	}
	minVersion, n := binary.Uvarint(reply)
	if n <= 0 {
		return 0, nil, errors.New("member: malformed reply from the leader: cannot decode a table version")
	}
	sl.ObserveRevision(reply[n:])
	if err := sl.records.Wait(ctx, table, int64(minVersion)); err != nil {
		return int64(minVersion), nil, err
	}
	return sl.records.Get(table)
}

// ServeTableVersion runs on the sequencer, and returns a table's current version.
func (sl *Sequencer) ServeTableVersion(ctx context.Context, payload []byte) ([]byte, error) {
	if _, err := sl.LocalPoint(ctx, 0); err != nil {
		return nil, err
	}
	version, _, err := sl.records.Get(string(payload))
	return sl.AppendRevision(binary.AppendUvarint(nil, uint64(version))), err
}
