package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// This file keeps a promoted mirror and its source from both taking writes.

const (
	// returnInterval is the time between two looks for the source of a promoted mirror.
	returnInterval = 5 * time.Second
	// returnLogInterval is the time between two log lines about a source that has returned.
	returnLogInterval = time.Minute
)

// identifySources asks all URLs of the source who serves there. The mirror itself counts as nobody, and has errItself.
func (s *Mirror) identifySources(ctx context.Context, own *migrationpb.StatusResponse) []identity {
	from := s.cfg.From
	// --from may have been changed by mistake.
	from.URLs = slices.Compact(slices.Sorted(slices.Values(slices.Concat(s.sourceURLs(), s.dir.notes().Former))))
	all := identifyAll(ctx, from)
	for i, id := range all {
		// Only an administrator sees the process. Otherwise the cluster ID tells, unless the source has the same.
		ownID := own.GetHeader().GetClusterId()
		if id.processID == own.ProcessId || (id.clusterID == ownID && (ownID != own.Source.GetClusterId() || s.IsPromoted())) {
			all[i] = identity{url: id.url, err: errItself}
		}
	}
	return all
}

// checkSourceGone returns an error unless the machine at each of the source's URLs says that nothing listens there. With
// isLost, it fails only if the source works, and continues the copy.
func (s *Mirror) checkSourceGone(ctx context.Context, own *migrationpb.StatusResponse, isLost bool) error {
	var working, replaced, unclear []string
	notes := s.dir.notes()
	all := s.identifySources(ctx, own)
	doubts := make([]string, len(all))
	var probes sync.WaitGroup
	for i, id := range all {
		isSource := id.clusterID == own.Source.GetClusterId()
		switch {
		case isSource && id.revision >= own.GetHeader().GetRevision() && notes.StopReason == "" && !notes.IsEarlier:
			working = append(working, id.url)
		case isSource || (id.clusterID != 0 && s.isGiven(id.url)):
			replaced = append(replaced, id.url)
		case id.clusterID == 0 && !errors.Is(id.err, errItself) && !isLost:
			probes.Go(func() { doubts[i] = describeDoubt(ctx, id.url) })
		}
	}
	probes.Wait()
	for _, doubt := range doubts {
		if doubt != "" {
			unclear = append(unclear, doubt)
		}
	}
	promoted := slices.DeleteFunc(s.dir.allCopies(), func(path string) bool { return !isPromotedCopy(path) })
	switch {
	case ctx.Err() != nil:
		return ctx.Err() // The source had no time to answer.
	case len(working) > 0:
		return fmt.Errorf(`the source still answers at %s; stop all its members for good, or move with "pebbledash migrate finish", which loses nothing`,
			strings.Join(working, ", "))
	case isLost:
		return nil
	case len(promoted) > 0:
		return fmt.Errorf("the earlier copy %s was promoted already, and may have clients; add --source-lost if nobody will use it", promoted[0])
	case len(replaced) > 0:
		return fmt.Errorf("a store that is not known to continue this copy answers at %s, and may have clients or newer data; "+
			"stop it, or add --source-lost if nobody will use it",
			strings.Join(replaced, ", "))
	case len(unclear) > 0:
		return fmt.Errorf("the source may still be running, and two stores would then take writes: %s; "+
			"if you have made sure that all its members are gone for good, add --source-lost", strings.Join(unclear, "; "))
	}
	return nil
}

// describeDoubt returns why a server may be running at a URL where no store has answered. It is empty if the connection is
// refused.
func describeDoubt(ctx context.Context, url string) string {
	u, err := parseURL(url)
	if err != nil {
		return err.Error()
	}
	dialer := net.Dialer{Timeout: answerTimeout}
	conn, err := dialer.DialContext(ctx, "tcp", net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "443"))) // as gRPC does
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return ""
	case err != nil:
		return url + " cannot be reached, which may be only the network"
	}
	_ = conn.Close()
	return url + " accepts connections, as a proxy, a load balancer or a member without a quorum does"
}

// watchForReturn reports a source that serves again after the promotion, until ctx ends.
func (s *Mirror) watchForReturn(ctx context.Context) {
	var own *migrationpb.StatusResponse
	var loggedAt time.Time
	for clock.Sleep(ctx, s.cfg.Clock, returnInterval) == nil {
		if own == nil {
			own, _ = Status(ctx, s.to) // Without a quorum it fails, until the next time.
		}
		if own == nil {
			continue
		}
		url := ""
		for _, id := range s.identifySources(ctx, own) {
			if id.clusterID == own.Source.GetClusterId() {
				url = id.url
			}
		}
		s.change(func(p *position) { p.returnedURL = url })
		if url != "" && s.cfg.Clock.Since(loggedAt) >= returnLogInterval {
			loggedAt = s.cfg.Clock.Now()
			s.cfg.Logger.Error("the source of this promoted mirror is running again, so two stores take writes; stop it for good", "source", url)
		}
	}
}
