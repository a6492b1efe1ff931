package link

import (
	"context"
	"encoding/binary"
	"errors"

	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/revline"
)

// LatestRecords is like [records.Cache.Get], but includes every change acknowledged before the call. Afterwards the
// other tables are as recent.
func (sl *Sequencer) LatestRecords(ctx context.Context, table string) (version int64, rows map[string][]byte, err error) {
	_, p, err := sl.awaitTable(ctx, table)
	if err == nil {
		err = sl.catchUpWith(ctx, 0, p)
	}
	if err != nil {
		return 0, nil, err
	}
	return sl.records.Get(table)
}

// AwaitRecords waits until this member's copy of a table includes every change acknowledged before the call. It returns the
// version that the sequencer has reported, even if this member fails to reach it.
func (sl *Sequencer) AwaitRecords(ctx context.Context, table string) (version int64, err error) {
	version, p, err := sl.awaitTable(ctx, table)
	sl.replicas.Line.ObserveRevision(p.Revision)
	return version, err
}

// awaitTable implements AwaitRecords. It also returns the read point of [Sequencer.callForPoint].
func (sl *Sequencer) awaitTable(ctx context.Context, table string) (version int64, p revline.Point, err error) {
	reply, p, err := sl.callForPoint(ctx, peerapi.MethodRecords, []byte(table), 0)
	if err != nil {
		return 0, p, err
	}
	minVersion, n := binary.Uvarint(reply)
	if n <= 0 {
		return 0, p, errors.New("member: malformed reply from the leader: cannot decode a table version")
	}
	return int64(minVersion), p, sl.records.Wait(ctx, table, int64(minVersion))
}

// ServeTableVersion runs on the sequencer, and returns a table's current version.
func (sl *Sequencer) ServeTableVersion(ctx context.Context, payload []byte) ([]byte, error) {
	if err := sl.Confirm(ctx, 0); err != nil {
		return nil, err
	}
	version, err := sl.records.Version(string(payload))
	return binary.AppendUvarint(nil, uint64(version)), err
}
