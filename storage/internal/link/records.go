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
	if version, err = sl.AwaitRecords(ctx, table); err != nil {
		return version, nil, err
	}
	return sl.records.Get(table)
}

// AwaitRecords waits until this member's copy of a table includes every change acknowledged before the call. It returns the
// version that the sequencer has reported, even if this member fails to reach it.
func (sl *Sequencer) AwaitRecords(ctx context.Context, table string) (version int64, err error) {
	reply, err := sl.CallIdempotent(ctx, peerapi.MethodRecords, []byte(table))
	if err != nil {
		return 0, err
	}
	minVersion, n := binary.Uvarint(reply)
	if n <= 0 {
		return 0, errors.New("member: malformed reply from the leader: cannot decode a table version")
	}
	sl.ObserveRevision(reply[n:])
	return int64(minVersion), sl.records.Wait(ctx, table, int64(minVersion))
}

// ServeTableVersion runs on the sequencer, and returns a table's current version.
func (sl *Sequencer) ServeTableVersion(ctx context.Context, payload []byte) ([]byte, error) {
	if _, err := sl.LocalPoint(ctx, 0); err != nil {
		return nil, err
	}
	version, err := sl.records.Version(string(payload))
	return sl.AppendRevision(binary.AppendUvarint(nil, uint64(version))), err
}
