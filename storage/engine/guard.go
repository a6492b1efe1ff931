package engine

// Guard runs each call into a read-only database as a [Task]. A failure of the database fails only the current call.
//
// NB: a writable database can block forever, and needs a [Breaker].
type Guard struct{ fatal chan error }

// NewGuard returns a Guard. Each database that it protects must be configured with the Guard's Fatal method.
func NewGuard() *Guard { return &Guard{make(chan error, 1)} }

// Fatal records a failure. Pass this method as Config.Fatal or ReadConfig.Fatal.
func (g *Guard) Fatal(err error) {
	select {
	case g.fatal <- err:
	default: // Only the first failure is kept.
	}
}

// Do waits until fn has ended, and returns the database's failure, or else fn's error. Do is not safe for concurrent use.
func (g *Guard) Do(fn func() error) error {
	err := startTask(fn, g.Fatal).Wait()
	select {
	case failure := <-g.fatal:
		return failure
	default:
		return err
	}
}
