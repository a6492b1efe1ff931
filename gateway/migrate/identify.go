package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/storage/member"
)

// answerTimeout is how long a healthy member takes at most to answer a small request.
const answerTimeout = 3 * time.Second

// An identity tells which store serves at a URL.
type identity struct {
	url string
	// clusterID is 0 if no store has answered. err then says why.
	clusterID uint64
	revision  int64
	// processID is 0 unless the store is a Pebbledash that has admitted the caller.
	processID uint64
	err       error
}

// identifyAll asks all of e's URLs at once. It takes at most answerTimeout.
func identifyAll(ctx context.Context, e Endpoint) []identity {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	all := make([]identity, len(e.URLs))
	var probes sync.WaitGroup
	for i, url := range e.URLs {
		probes.Go(func() { all[i] = identify(ctx, e.only(url)) })
	}
	probes.Wait()
	return all
}

// identify asks e's only URL. It needs no valid password.
func identify(ctx context.Context, e Endpoint) identity {
	c, err := connect(ctx, e, 0)
	if isRefusal(err) {
		e.User = ""
		e.spare = nil
		c, err = connect(ctx, e, 0)
	}
	if err != nil {
		return identity{url: e.URLs[0], err: err}
	}
	defer c.close()
	// A mirror without a complete copy tells only this.
	st, err := c.migration.Status(ctx, &migrationpb.StatusRequest{})
	head := st.GetHeader()
	if err != nil {
		head, err = c.head(ctx)
	}
	if isRefusal(err) {
		head, err = c.headOfRefusal(ctx)
	}
	return identity{url: e.URLs[0], clusterID: head.GetClusterId(), revision: head.GetRevision(), processID: st.GetProcessId(), err: err}
}

// headOfRefusal returns the header with which a member refuses a watch. Other refusals have none.
func (c *cluster) headOfRefusal(ctx context.Context) (*pb.ResponseHeader, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	w, err := c.openWatch(ctx, &pb.WatchCreateRequest{Key: []byte{0}})
	if err != nil {
		return nil, err
	}
	r, err := w.Recv()
	return r.GetHeader(), err
}

// admitsWithoutCert reports whether e's only URL answers a client that has no certificate, be it with a refusal.
func admitsWithoutCert(ctx context.Context, e Endpoint) bool {
	config, err := e.tlsConfig()
	if err != nil || config == nil || len(config.Certificates) == 0 {
		return err == nil // The migration itself has none.
	}
	anonymous := Endpoint{URLs: e.URLs, TLS: config.Clone()}
	anonymous.TLS.Certificates = nil
	err = readAnonymously(ctx, anonymous)
	return err == nil || isRefusal(err)
}

// readAnonymously makes one read at e's only URL, without a password.
func readAnonymously(ctx context.Context, e Endpoint) error {
	ctx, cancel := context.WithTimeout(ctx, silenceTimeout)
	defer cancel()
	e.User = ""
	e.spare = nil
	c, err := connect(ctx, e, 0)
	if err != nil {
		return err
	}
	defer c.close()
	_, err = c.head(ctx)
	return err
}

// ErrTwoClusters means that the URLs of an [Endpoint] lead to different clusters.
var ErrTwoClusters = errors.New("the URLs lead to different clusters")

const oneClusterAdvice = "name the members of only one; \"pebbledash migrate --from-overrides\" merges a second source"

// checkOneCluster returns ErrTwoClusters if the URLs that answer disagree.
func checkOneCluster(ctx context.Context, e Endpoint, flag string) error {
	if len(e.URLs) < 2 {
		return nil
	}
	var first identity
	for _, id := range identifyAll(ctx, e) {
		switch {
		case id.clusterID == 0:
		case first.clusterID == 0:
			first = id
		case id.clusterID != first.clusterID:
			return fmt.Errorf("%s: %w: %s is cluster %s, and %s is cluster %s; %s",
				flag, ErrTwoClusters, first.url, member.FormatID(first.clusterID), id.url, member.FormatID(id.clusterID), oneClusterAdvice)
		}
	}
	return nil
}

// checkSourceURLs returns an error unless all of the source's URLs are known to lead to the cluster of m.src. It finds what
// checkOneCluster cannot: a second cluster that is down, or that has the same ID because it was created with the same flags.
func (m *migration) checkSourceURLs(ctx context.Context) error {
	others := m.cfg.From
	if len(others.URLs) < 2 {
		return nil
	}
	advertised, err := m.src.clientURLs(ctx)
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	others.URLs = slices.DeleteFunc(slices.Clone(others.URLs), func(url string) bool { return url == m.url || slices.Contains(advertised, url) })
	before, errBefore := m.src.head(ctx)
	all := identifyAll(ctx, others)
	after, errAfter := m.src.head(ctx)
	if err := cmp.Or(errBefore, errAfter); err != nil {
		return fmt.Errorf("source: %w", err)
	}
	for _, id := range all {
		switch {
		case dial.IsLearner(id.err):
		case id.clusterID == 0:
			return fmt.Errorf("%s may be another cluster: it does not answer (%s), and is no client URL of the cluster at %s; "+
				"start it, or leave it out", id.url, plainText(id.err), m.url)
		case id.clusterID != m.source.ClusterId || id.revision < before.Revision || id.revision > after.Revision:
			return fmt.Errorf("%w: %s is at revision %d, and %s at %d; %s", ErrTwoClusters, m.url, after.Revision, id.url, id.revision, oneClusterAdvice)
		}
	}
	return nil
}
