package serving

import (
	"context"
	"crypto/sha256"
	"os"
	"sync"
	"time"
)

// checkInterval is how often Run polls the TLS files, in case the file system sends no change notifications.
const checkInterval = 2 * time.Second

// source is a file that is reloaded when it changes.
type source struct {
	file string
	// keyFile is the path of the private key if the source is a certificate with a key. Otherwise it is empty.
	keyFile string
	load    func(context.Context) error
	// run, if not nil, watches the source's files until the context ends.
	run func(context.Context)
	// validity returns the period in which the file's certificates work. It is nil for a file without certificates.
	validity func() (from, end time.Time)
	// validFrom and validUntil are the last result of validity.
	validFrom, validUntil time.Time
	// checkedSum is the checksum of the files at the last check.
	checkedSum [sha256.Size]byte
	// loggedNotAfter is the expiry time of the last certificate that was logged as expired. It prevents repeated
	// warnings.
	loggedNotAfter time.Time
	// loggedNotBefore is the NotBefore time of the last certificate that was logged as not yet valid.
	loggedNotBefore time.Time
	// lastError is the error message from the last check of the file. Only Run's goroutine accesses it.
	lastError string
}

// reloadLogger logs a message whenever a changed certificate, CA or CRL file has been reloaded.
type reloadLogger struct {
	t    *TLS
	file string
}

// Enqueue implements dynamiccertificates.Listener.
func (l reloadLogger) Enqueue() {
	l.t.logger.Info("reloaded certificates after their file changed", "file", l.file)
}

// Run reloads changed files until ctx ends.
func (t *TLS) Run(ctx context.Context) {
	if len(t.sources) == 0 {
		return
	}
	var all sync.WaitGroup
	defer all.Wait()
	for _, s := range t.sources {
		if s.run != nil {
			all.Go(func() { s.run(ctx) })
		}
	}
	if t.controller != nil {
		all.Go(func() { t.controller.Run(1, ctx.Done()) })
	}
	ticker := t.clock.NewTicker(checkInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C():
			t.check(ctx)
		}
	}
}

// sum returns a checksum of the source's files. A file that cannot be read counts by its error.
func (s *source) sum() [sha256.Size]byte {
	var all []byte
	for _, name := range []string{s.file, s.keyFile} {
		content, err := os.ReadFile(name)
		if err != nil {
			content = []byte(err.Error())
		}
		all = append(all, content...)
	}
	return sha256.Sum256(all)
}

// check reloads the files that have changed or have failed before, and logs each problem once.
func (t *TLS) check(ctx context.Context) {
	hasLoaded := false
	for i := range t.sources {
		s := &t.sources[i]
		sum := s.sum()
		if sum == s.checkedSum && s.lastError == "" {
			continue
		}
		s.checkedSum = sum
		hasLoaded = true
		err := checkFiles(s.file, s.keyFile)
		if err == nil {
			err = s.load(ctx)
		}
		problem := ""
		if err != nil {
			problem = err.Error()
		}
		if problem != "" && problem != s.lastError {
			if s.file == t.cfg.CRLFile {
				t.logger.Error("cannot reload the revocation list, so new connections are refused", "file", s.file, "error", problem)
			} else {
				t.logger.Error("cannot reload certificates, still using the old ones", "file", s.file, "error", problem)
			}
		}
		s.lastError = problem
	}
	if hasLoaded {
		t.readValidity()
		t.checkRenewal()
		t.verdicts = nil
	}
	t.CloseRefused()
	t.checkConnections()
	t.logExpired()
}
