package migrate

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"

	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// syncBytes is the part of a download after which a sync begins. More would delay the syncs of a source on the same disk.
const syncBytes = 4 << 20

// fetch downloads a snapshot of the source. The file appears at path only when it is complete.
func (m *migration) fetch(ctx context.Context, path string, report func(Progress)) error {
	part := path + partSuffix
	file, err := os.OpenFile(part, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("cannot save the snapshot: %w", err)
	}
	if err = errors.Join(m.download(ctx, file, report), file.Close()); err == nil {
		err = os.Rename(part, path)
	}
	if err != nil {
		_ = os.Remove(part)
	}
	return err
}

// readSnapshot downloads a snapshot of the source, and passes it to the callback. The file has no name, so a kill leaves no
// Secrets behind.
func readSnapshot[T any](ctx context.Context, m *migration, report func(Progress), read func(*snapshot.File) (T, error)) (result T, err error) {
	unnamed, err := createUnnamed(m.cfg.WorkDir)
	if err != nil {
		return result, fmt.Errorf("cannot save the snapshot: %w", err)
	}
	defer func() { _ = unnamed.Close() }()
	if err := m.download(ctx, unnamed, report); err != nil {
		return result, err
	}
	file, err := snapshot.Open(ctx, fmt.Sprint("/proc/self/fd/", unnamed.Fd()), false)
	if err != nil {
		return result, err
	}
	result, err = read(file)
	return result, errors.Join(err, file.Close())
}

func createUnnamed(dir string) (*os.File, error) {
	file, err := os.CreateTemp(dir, snapshotPrefix+"*.tmp")
	if err != nil {
		return nil, err
	}
	if err := os.Remove(file.Name()); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}

// download writes a snapshot of the source to the file, and syncs it.
func (m *migration) download(ctx context.Context, file *os.File, report func(Progress)) error {
	st, err := m.src.status(ctx)
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	if err := m.cfg.session.checkRoom(uint64(max(st.DbSize, 0))); err != nil {
		return err
	}
	endDownload, err := m.cfg.session.beginDownload(ctx, m.cfg.Clock)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := m.src.maintenance.Snapshot(ctx, &pb.SnapshotRequest{})
	var syncs errgroup.Group
	syncs.SetLimit(1)
	if err == nil {
		err = m.receiveSnapshot(ctx, file, &syncs, func(limit time.Duration) (*pb.SnapshotResponse, error) {
			return dial.Within(limit, errStreamTimeout, stream.Recv, cancel)
		}, report)
	}
	cancel()
	endDownload()
	if err := errors.Join(err, syncs.Wait()); err != nil {
		return err
	}
	return file.Sync()
}

// receiveSnapshot writes the messages of a snapshot to the file.
//
// NB: it must wait for nothing, not even for a sync. etcd holds a read transaction until it has sent the last byte. A
// defragmentation waits for that with all locks, and the member answers nobody meanwhile.
func (m *migration) receiveSnapshot(
	ctx context.Context, file *os.File, syncs *errgroup.Group, receive func(limit time.Duration) (*pb.SnapshotResponse, error), report func(Progress),
) error {
	room := pacer{cfg: m.cfg}
	var receivedBytes, syncedBytes int64
	for limit := scanTimeout; ; limit = responseTimeout {
		r, err := receive(limit)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err == nil {
			err = room.add(ctx, len(r.Blob), r.RemainingBytes)
		}
		if err == nil {
			_, err = file.Write(r.Blob)
		}
		if err != nil {
			return err
		}
		if receivedBytes += int64(len(r.Blob)); receivedBytes >= syncedBytes+syncBytes && syncs.TryGo(file.Sync) {
			syncedBytes = receivedBytes
		}
		report(Progress{Phase: Fetching, Bytes: receivedBytes, TotalBytes: receivedBytes + int64(r.RemainingBytes)})
	}
}
