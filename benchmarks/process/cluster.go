//go:build linux

package process

import (
	"context"
	"errors"
	"path/filepath"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// Cluster holds one or more server processes that form one store. Its resource usage is the sum over these processes.
type Cluster []*Server

// Start starts a new cluster of n members, and waits until all members answer. Each member gets a subdirectory of dir.
func Start(ctx context.Context, binary, dir string, n int, o Options) (Cluster, error) {
	if o.TLS {
		if err := o.issueCertificates(dir); err != nil {
			return nil, err
		}
	}
	c := make(Cluster, n)
	members := make(server.Cluster, n)
	for i := range c {
		s, err := newServer(binary, server.MemberName(i), filepath.Join(dir, server.MemberName(i)), o)
		if err != nil {
			return nil, err
		}
		c[i] = s
		members[i] = s.member
	}
	members.SetInitialCluster()
	if err := server.Each(c, func(s *Server) error { return s.Start(ctx) }); err != nil {
		return nil, errors.Join(err, server.Each(c, (*Server).Kill))
	}
	return c, nil
}

// AddAndKillMember gives the server's cluster a learner, and kills the learner as soon as it answers a read.
func (s *Server) AddAndKillMember(ctx context.Context) error {
	added, err := newServer(s.member.Config().Binary, "added", s.dir+"-added", s.options)
	if err != nil {
		return err
	}
	added.isLearner = true
	peerURL := added.member.PeerURL()
	added.member.Config().InitialCluster = s.member.Config().InitialCluster + ",added=" + peerURL
	added.member.AddArgs("--initial-cluster-state=existing")
	conn, err := s.Dial()
	if err != nil {
		return err
	}
	defer conn.Close()
	if _, err := pb.NewClusterClient(conn).MemberAdd(ctx, &pb.MemberAddRequest{PeerURLs: []string{peerURL}, IsLearner: true}); err != nil {
		return err
	}
	if err := added.Start(ctx); err != nil {
		return err
	}
	return added.Kill()
}

// StartMirror starts "pebbledash mirror" of the cluster in dir, and waits until it answers. It has the members' flags,
// followed by args.
func (c Cluster) StartMirror(ctx context.Context, binary, dir string, args []string) (*Server, error) {
	o := c[0].options
	o.Args = slices.Concat(o.Args, o.mirrorArgs, []string{"--from=" + c.clientURLs()}, args)
	mirror, err := newServer(binary, "mirror", dir, o)
	if err != nil {
		return nil, err
	}
	mirror.isMirror = true
	server.Cluster{mirror.member}.SetInitialCluster()
	if err := mirror.Start(ctx); err != nil {
		return nil, err
	}
	return mirror, nil
}

// leaderTimeout bounds the search for the leader.
const leaderTimeout = 10 * time.Second

// Leader returns the current leader.
func (c Cluster) Leader(ctx context.Context) (*Server, error) {
	if len(c) == 1 {
		return c[0], nil
	}
	ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
	defer cancel()
	for {
		for _, s := range c {
			conn, err := s.Dial()
			if err != nil {
				return nil, err
			}
			r, err := pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{})
			if err = errors.Join(err, conn.Close()); err != nil {
				return nil, err
			}
			if r.Leader != 0 && r.Leader == r.Header.MemberId {
				return s, nil
			}
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// StartupTime returns the longest startup time of any member.
func (c Cluster) StartupTime() time.Duration {
	var longest time.Duration
	for _, s := range c {
		longest = max(longest, s.StartupTime)
	}
	return longest
}

// Usage returns the total usage of all members.
func (c Cluster) Usage() (Usage, error) {
	var sum Usage
	for _, s := range c {
		u, err := s.Usage()
		if err != nil {
			return Usage{}, err
		}
		sum.CPU += u.CPU
		sum.WrittenBytes += u.WrittenBytes
		sum.ReadBytes += u.ReadBytes
		sum.WakeUps += u.WakeUps
	}
	return sum, nil
}

// ResetPeak resets PeakBytes.
func (c Cluster) ResetPeak() error { return server.Each(c, (*Server).ResetPeak) }

// PeakBytes returns the sum of the members' peak resident memory.
func (c Cluster) PeakBytes() (int64, error) { return c.sum((*Server).PeakBytes) }

// RSSBytes returns the sum of the members' resident memory.
func (c Cluster) RSSBytes() (int64, error) { return c.sum((*Server).RSSBytes) }

// DiskBytes returns the total size of the data directories.
func (c Cluster) DiskBytes() (int64, error) { return c.sum((*Server).DiskBytes) }

func (c Cluster) sum(of func(*Server) (int64, error)) (int64, error) {
	var sum int64
	for _, s := range c {
		n, err := of(s)
		if err != nil {
			return 0, err
		}
		sum += n
	}
	return sum, nil
}

// Stop stops all members concurrently, with SIGTERM.
func (c Cluster) Stop() error { return server.Each(c, (*Server).Stop) }
