package engine

import (
	"runtime"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
)

const (
	// A kind of background work gets one goroutine for every threadsPerWorker of GOMAXPROCS, and at most maxWorkers.
	threadsPerWorker = 4
	maxWorkers       = 8
	// roomPerCompactionBytes is the free space that each of several LSM compactions needs. Pebble limits the input of one
	// to about 800 MiB.
	roomPerCompactionBytes = 1 << 30
)

// BackgroundWorkers returns how many goroutines may share one kind of background work. It is 1 on a small machine.
func BackgroundWorkers() int { return min(max(runtime.GOMAXPROCS(0)/threadsPerWorker, 1), maxWorkers) }

// scheduler decides how many LSM compactions of one database run at once. One may always run. More may run if Pebble has
// a backlog, and the disk is quick and has room for them. Each flush and each compaction renews that decision.
type scheduler struct {
	// ConcurrencyLimitScheduler counts the running compactions, and starts a waiting one when another ends.
	*pebble.ConcurrencyLimitScheduler
	fs   FS
	dir  string
	pace *writeback
	// db is set by Register.
	db pebble.DBForCompaction
	// isQuick is set if the disk was not busy before the last flush, nor since. Pebble's mutex guards it.
	isQuick bool
	// numExtra points to the number of compactions that the disk can take besides the first. Each decision has a counter of
	// its own, so that a late result cannot overwrite a newer decision.
	numExtra atomic.Pointer[atomic.Int64]
}

// setScheduler installs a scheduler for up to the given number of LSM compactions.
//
// REQUIRES: the options have their other listeners.
func setScheduler(opts *pebble.Options, cfg *Config, pace *writeback, workers int) {
	s := &scheduler{
		// Pebble's default differs only by a timer, which wakes an idle process ten times a second for each database.
		ConcurrencyLimitScheduler: pebble.NewConcurrencyLimitSchedulerWithNoPeriodicGrantingForTest(),
		fs:                        cfg.FS, dir: cfg.Dir, pace: pace,
	}
	s.numExtra.Store(new(atomic.Int64))
	opts.CompactionConcurrencyRange = func() (lower, upper int) { return 1, workers }
	opts.Experimental.CompactionScheduler = s
	onEnd := opts.EventListener.CompactionEnd
	opts.EventListener.CompactionEnd = func(info pebble.CompactionInfo) {
		if onEnd != nil {
			onEnd(info)
		}
		// A backlog can outlast the last flush by minutes, and the disk can fill or slow down meanwhile.
		s.isQuick = s.isQuick && !pace.isBusy()
		s.decide()
	}
}

// Register implements pebble.CompactionScheduler.
func (s *scheduler) Register(goroutinesPerCompaction int, db pebble.DBForCompaction) {
	s.db = db
	s.ConcurrencyLimitScheduler.Register(goroutinesPerCompaction, limitedDB{db, &s.numExtra})
}

// UpdateGetAllowedWithoutPermission implements pebble.CompactionScheduler. Pebble calls it after each flush, under its
// mutex, and before it starts the compactions that the flush has caused.
func (s *scheduler) UpdateGetAllowedWithoutPermission() {
	s.isQuick = !s.pace.takeBusy()
	s.decide()
}

// decide allows one compaction, and looks for room for more in the background.
//
// REQUIRES: Pebble's mutex is held.
func (s *scheduler) decide() {
	// [DB.CheckWritable] has found room for only one compaction.
	numExtra := new(atomic.Int64)
	s.numExtra.Store(numExtra)
	// Each compaction takes its own portions of a busy disk, so several would leave less of it to the raft log.
	if s.isQuick && s.db != nil && s.db.GetAllowedWithoutPermission() > 1 {
		go s.startExtra(numExtra)
	}
}

// startExtra sets numExtra, and starts as many of the waiting compactions as the disk has room for.
func (s *scheduler) startExtra(numExtra *atomic.Int64) {
	left, _, known, err := SpaceLeft(s.fs, s.dir)
	if err != nil {
		return
	}
	fitting := int64(maxWorkers)
	if known {
		fitting = int64(left / roomPerCompactionBytes)
	}
	numExtra.Store(max(fitting-1, 0))
	// The end of a grant makes the embedded scheduler look for waiting compactions.
	if isGranted, grant := s.TrySchedule(); isGranted {
		grant.Done()
	}
}

// limitedDB lowers the number of compactions that Pebble asks for.
type limitedDB struct {
	pebble.DBForCompaction
	numExtra *atomic.Pointer[atomic.Int64]
}

// GetAllowedWithoutPermission implements pebble.DBForCompaction.
func (d limitedDB) GetAllowedWithoutPermission() int {
	return min(d.DBForCompaction.GetAllowedWithoutPermission(), 1+int(d.numExtra.Load().Load()))
}
