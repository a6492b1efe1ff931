package compaction

import (
	"errors"
	"sync"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
)

// errScrubExited means that the database has failed, and has ended the goroutine of a scrub (see [engine.Config.Fatal]).
var errScrubExited = errors.New("member: the database failed while compacted versions were deleted")

// eachGroup calls scrub for the groups in their order, on up to [engine.BackgroundWorkers] goroutines. After an error it
// starts no further call.
func eachGroup(groups []*replica.Replica, scrub func(*replica.Replica) error) error {
	errs := make([]error, len(groups))
	var numStarted atomic.Int64
	var workers sync.WaitGroup
	for range min(engine.BackgroundWorkers(), len(groups)) {
		workers.Go(func() {
			// A worker ends early only after a failure, so leave no groups to the others.
			defer numStarted.Add(int64(len(groups)))
			for i := numStarted.Add(1) - 1; i < int64(len(groups)); i = numStarted.Add(1) - 1 {
				errs[i] = errScrubExited
				if errs[i] = scrub(groups[i]); errs[i] != nil {
					return
				}
			}
		})
	}
	workers.Wait()
	return errors.Join(errs...)
}
