package migrate

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// spool queues the watched changes until they are mirrored. It has one writer and one reader.
//
// The queue is an unlinked file, because the backlog may outgrow memory while a snapshot is replayed.
//
// The file is a sequence of records. Each consists of a length (4 bytes), an arrival time (8 bytes of Unix
// nanoseconds), and a WatchResponse.
type spool struct {
	file *os.File
	// readable signals that there is something to read. Its capacity is 1.
	readable chan struct{}

	// mu guards the fields below, and the file.
	mu            sync.Mutex
	read, written int64
	// completeEnd is the file offset at which the last complete watch response ends. The bytes after this offset are
	// not ready to be read. They are the first fragments of a response, and might hold only part of a revision.
	completeEnd int64
	// holds has the offsets of the responses that follow a pause, and are not yet known to continue the earlier ones. Nothing
	// is read beyond the first.
	holds []int64
	// newest is the highest header revision of all WatchResponses written to the spool.
	newest int64
	// lastArrival is when the last response was written.
	lastArrival time.Time
	// err is the error that ended the watch.
	err error
}

const spoolHeaderBytes = 4 + 8

func newSpool(dir string) (*spool, error) {
	file, err := createUnnamed(dir)
	if err != nil {
		return nil, fmt.Errorf("cannot create a temporary file to buffer the source's changes: %w", err)
	}
	return &spool{file: file, readable: make(chan struct{}, 1)}, nil
}

func (s *spool) close() { _ = s.file.Close() }

func (s *spool) notify() {
	select {
	case s.readable <- struct{}{}:
	default:
	}
}

// put appends a response. If isHeld is set, neither it nor later ones can be taken before a call of release.
func (s *spool) put(r *pb.WatchResponse, at time.Time, isHeld bool) error {
	record, err := proto.MarshalOptions{}.MarshalAppend(make([]byte, spoolHeaderBytes, spoolHeaderBytes+proto.Size(r)), r)
	if err != nil {
		return err
	}
	binary.BigEndian.PutUint32(record, uint32(len(record)-spoolHeaderBytes))
	binary.BigEndian.PutUint64(record[4:], uint64(at.UnixNano()))
	defer s.notify()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil {
		return s.err
	}
	if _, err := s.file.WriteAt(record, s.written); err != nil {
		return err
	}
	if isHeld {
		s.holds = append(s.holds, s.completeEnd)
	}
	s.newest = max(s.newest, r.Header.GetRevision())
	s.lastArrival = at
	s.written += int64(len(record))
	if !r.Fragment {
		s.completeEnd = s.written
	}
	return nil
}

// newestRevision returns the source's revision at the time of the newest response.
func (s *spool) newestRevision() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.newest
}

// hasArrivalAfter reports whether a response was written after the given time.
func (s *spool) hasArrivalAfter(t time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lastArrival.After(t)
}

// hasEndedWith reports whether an error of take is the end of the watch, and so comes between two revisions.
func (s *spool) hasEndedWith(err error) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return errors.Is(err, s.err)
}

func (s *spool) hasHolds() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.holds) > 0
}

// release ends the oldest hold.
func (s *spool) release() {
	defer s.notify()
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.holds) > 0 && s.err == nil {
		s.holds = s.holds[1:]
	}
}

// end saves the first error that ends the watch, and wakes the spool's reader. The responses that are held are lost, unless
// keepsHeld is set.
func (s *spool) end(err error, keepsHeld bool) {
	defer s.notify()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil {
		return
	}
	s.err = err
	if keepsHeld {
		s.holds = nil
	}
}

// take removes and returns the oldest response. If no complete response is queued, it returns nil and the error that
// ended the watch, if any.
func (s *spool) take() (*pb.WatchResponse, time.Time, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.read == s.completeEnd || (len(s.holds) > 0 && s.read == s.holds[0]) {
		return nil, time.Time{}, s.err
	}
	head := make([]byte, spoolHeaderBytes)
	if _, err := s.file.ReadAt(head, s.read); err != nil {
		return nil, time.Time{}, err
	}
	data := make([]byte, binary.BigEndian.Uint32(head))
	if _, err := s.file.ReadAt(data, s.read+spoolHeaderBytes); err != nil {
		return nil, time.Time{}, err
	}
	if s.read += spoolHeaderBytes + int64(len(data)); s.read == s.written {
		_ = s.file.Truncate(0) // The values must not outlast a purge. After a failure they are overwritten.
		s.read = 0
		s.written = 0
		s.completeEnd = 0
	}
	r := new(pb.WatchResponse)
	return r, time.Unix(0, int64(binary.BigEndian.Uint64(head[4:]))), proto.Unmarshal(data, r)
}
