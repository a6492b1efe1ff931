package app

import "time"

// codePageReleaseInterval is how often code pages are dropped from memory. Reloading the needed ones takes under a
// millisecond.
const codePageReleaseInterval = time.Minute

// startCodePageRelease periodically drops the program's code pages from memory. Startup alone loads 30 MiB of code that
// is seldom used again.
func (s *memberServer) startCodePageRelease() {
	p, err := ownProgram()
	if err != nil {
		s.env.Logger.Debug("cannot release the executable's unused memory pages", "error", err)
		return
	}
	s.background.Go(func() {
		ticker := s.env.Clock.NewTicker(codePageReleaseInterval)
		defer ticker.Stop()
		for ready := s.ready; ; {
			select {
			case <-s.lifetime.Done():
				return
			case <-ready:
				ready = nil // A nil channel blocks, so this case is not selected again.
			case <-ticker.C():
			}
			if err := p.releasePages(); err != nil {
				s.env.Logger.Debug("cannot release the executable's unused memory pages", "error", err)
			}
		}
	})
}
