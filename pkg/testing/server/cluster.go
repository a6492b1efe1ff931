package server

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/pebbledash/pebbledash/pkg/testing/ports"
)

// FreeURLs returns n different http URLs with free loopback ports. pkg/testing/ports reserves the ports for this process.
func FreeURLs(n int) ([]string, error) {
	urls, err := ports.Free(n)
	for i := range urls {
		urls[i] = "http://" + urls[i]
	}
	return urls, err
}

// InitialCluster returns the value of --initial-cluster for members m1, m2, ... with the given peer URLs.
func InitialCluster(peerURLs []string) string {
	members := make([]string, len(peerURLs))
	for i, u := range peerURLs {
		members[i] = MemberName(i) + "=" + u
	}
	return strings.Join(members, ",")
}

// MemberName returns the name of the member with index i: m1 for 0, m2 for 1, and so on.
func MemberName(i int) string { return fmt.Sprintf("m%d", i+1) }

// A Cluster is all or some members of a cluster. Its methods act on all of them at once.
type Cluster []*Server

// NewCluster returns n members that form a new cluster once they are started. Each member's name (m1, m2, ...) is appended
// to cfg.DataDir and cfg.LogPath.
func NewCluster(cfg Config, n int) (Cluster, error) {
	c := make(Cluster, n)
	for i := range c {
		own := cfg
		own.Name = MemberName(i)
		own.DataDir = filepath.Join(cfg.DataDir, MemberName(i))
		own.Args = slices.Clone(cfg.Args)
		own.ClientURL = ""
		own.PeerURL = ""
		if cfg.LogPath != "" {
			own.LogPath += "-" + own.Name
		}
		var err error
		if c[i], err = New(own); err != nil {
			return nil, err
		}
	}
	c.SetInitialCluster()
	return c, nil
}

// StartCluster starts a [NewCluster], and waits until every member serves clients. If one fails to start, all are killed.
func StartCluster(ctx context.Context, cfg Config, n int) (Cluster, error) {
	c, err := NewCluster(cfg, n)
	if err != nil {
		return nil, err
	}
	if err := c.Start(ctx); err != nil {
		return nil, errors.Join(err, c.Kill())
	}
	return c, nil
}

// SetInitialCluster makes these members the --initial-cluster of each.
func (c Cluster) SetInitialCluster() {
	pairs := c.texts(func(s *Server) string { return s.Name() + "=" + s.PeerURL() })
	for _, s := range c {
		s.cfg.InitialCluster = strings.Join(pairs, ",")
	}
}

// Start starts the members, and waits until they serve clients.
func (c Cluster) Start(ctx context.Context) error {
	return Each(c, func(s *Server) error { return s.Restart(ctx) })
}

// StartAsync starts the members, and does not wait.
func (c Cluster) StartAsync() error { return Each(c, (*Server).StartAsync) }

// AwaitServing waits until the started members serve clients.
func (c Cluster) AwaitServing(ctx context.Context) error {
	return Each(c, func(s *Server) error { return s.AwaitServing(ctx) })
}

// Kill kills the members.
func (c Cluster) Kill() error { return Each(c, (*Server).Kill) }

// Running returns the members that have a process.
func (c Cluster) Running() Cluster {
	return slices.DeleteFunc(slices.Clone(c), func(s *Server) bool { return !s.IsRunning() })
}

// Without returns the other members.
func (c Cluster) Without(some ...*Server) Cluster {
	return slices.DeleteFunc(slices.Clone(c), func(s *Server) bool { return slices.Contains(some, s) })
}

// Endpoints returns the members' client URLs.
func (c Cluster) Endpoints() []string { return c.texts((*Server).Endpoint) }

// String returns the members' names.
func (c Cluster) String() string { return strings.Join(c.texts((*Server).Name), ", ") }

func (c Cluster) texts(text func(*Server) string) (all []string) {
	for _, s := range c {
		all = append(all, text(s))
	}
	return all
}

// Each calls fn for all members concurrently, and waits for the results.
func Each[M any](members []M, fn func(M) error) error {
	errs := make([]error, len(members))
	var all sync.WaitGroup
	for i, m := range members {
		all.Go(func() { errs[i] = fn(m) })
	}
	all.Wait()
	return errors.Join(errs...)
}

// IsMajority reports whether the given members include most of the voters.
func IsMajority[M comparable](some, voters []M) bool {
	absent := slices.DeleteFunc(slices.Clone(voters), func(m M) bool { return slices.Contains(some, m) })
	return 2*len(absent) < len(voters)
}
