package history

// diskLock is a mutex that is held across writes to the disk, and forever if the database fails meanwhile. It is a channel,
// because a goroutine that waits for a sync.Mutex stops the simulated time of tests.
type diskLock chan struct{}

func newDiskLock() diskLock { return make(diskLock, 1) }

// Lock implements sync.Locker.
func (l diskLock) Lock() { l <- struct{}{} }

// Unlock implements sync.Locker.
func (l diskLock) Unlock() { <-l }
