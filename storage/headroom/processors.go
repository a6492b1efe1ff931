package headroom

import (
	"os"
	"runtime"
	"time"

	"github.com/prometheus/procfs"
)

// ProcessorWait returns the time that the threads of this process have waited for a processor, divided by GOMAXPROCS.
// It is 0 where the system does not tell.
func ProcessorWait() (total time.Duration) {
	threads, _ := procfs.AllThreads(os.Getpid())
	for _, thread := range threads {
		stat, _ := thread.Schedstat() // A thread may have ended.
		total += time.Duration(stat.WaitingNanoseconds)
	}
	return total / time.Duration(runtime.GOMAXPROCS(0))
}
