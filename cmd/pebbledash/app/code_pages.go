package app

import "time"

// codeInterval is how often the program's code pages are dropped from memory. This is cheap, because the kernel reloads
// the pages that are still needed in less than a millisecond.
const codeInterval = time.Minute

// startCodePageRelease periodically drops the program's code pages from memory. Startup alone touches 30 MiB of code
// that is seldom used again.
func (j *memberServer) startCodePageRelease() {
	p, err := ownProgram()
	if err != nil {
		j.env.Logger.Debug("cannot release unused code pages", "error", err)
		return
	}
	j.background.Go(func() {
		ticker := j.env.Clock.NewTicker(codeInterval)
		defer ticker.Stop()
		for ready := j.ready; ; {
			select {
			case <-j.lifetime.Done():
				return
			case <-ready:
				ready = nil // A nil channel blocks, so this case is not selected again.
			case <-ticker.C():
			}
			if err := p.releasePages(); err != nil {
				j.env.Logger.Debug("cannot release unused code pages", "error", err)
			}
		}
	})
}
