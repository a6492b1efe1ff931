package etcdclient

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

const (
	retryPause = 100 * time.Millisecond
	// attemptTimeout is needed because a call may never be answered if the leader fails.
	attemptTimeout = 3 * time.Second
)

// Retry calls fn until it succeeds or ctx ends.
func Retry(ctx context.Context, fn func(context.Context) error) error {
	var last error
	for {
		err := fn(ctx)
		if err == nil {
			return nil
		}
		if last == nil || ctx.Err() == nil {
			last = err
		}
		if err := clock.Sleep(ctx, clock.Real{}, retryPause); err != nil {
			return errors.Join(err, last)
		}
	}
}

// An Admin manages a cluster whose members may fail. It has a connection to each of some members. Its methods try them
// in turn, until one succeeds or the context ends.
type Admin []*grpc.ClientConn

// call takes the error alreadyDone for the success of an earlier attempt.
func (a Admin) call(ctx context.Context, alreadyDone error, fn func(context.Context, pb.ClusterClient) error) error {
	if len(a) == 0 {
		return errors.New("etcdclient: no member is up")
	}
	attempt := -1
	return Retry(ctx, func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
		defer cancel()
		attempt++
		if err := fn(ctx, pb.NewClusterClient(a[attempt%len(a)])); !errors.Is(err, alreadyDone) {
			return err
		}
		return nil
	})
}

// Members returns the linearizable list of members.
func (a Admin) Members(ctx context.Context) (members []*pb.Member, err error) {
	err = a.call(ctx, nil, func(ctx context.Context, c pb.ClusterClient) error {
		list, err := c.MemberList(ctx, &pb.MemberListRequest{Linearizable: true})
		members = list.GetMembers()
		return err
	})
	return members, err
}

// Add adds a member.
func (a Admin) Add(ctx context.Context, peerURL string, isLearner bool) error {
	return a.call(ctx, rpctypes.ErrGRPCPeerURLExist, func(ctx context.Context, c pb.ClusterClient) error {
		_, err := c.MemberAdd(ctx, &pb.MemberAddRequest{PeerURLs: []string{peerURL}, IsLearner: isLearner})
		return err
	})
}

// Find returns the ID of a member, and the --initial-cluster with which it joins under the given name.
func (a Admin) Find(ctx context.Context, name, peerURL string) (id uint64, initialCluster string, err error) {
	members, err := a.Members(ctx)
	if err != nil {
		return 0, "", err
	}
	var pairs []string
	for _, m := range members {
		if slices.Contains(m.PeerURLs, peerURL) {
			id = m.ID
			m.Name = name
		}
		pairs = append(pairs, m.Name+"="+m.PeerURLs[0])
	}
	if id == 0 {
		return 0, "", fmt.Errorf("etcdclient: no member has the peer URL %s", peerURL)
	}
	return id, strings.Join(pairs, ","), nil
}

// Promote makes a learner a voter.
func (a Admin) Promote(ctx context.Context, id uint64) error {
	return a.call(ctx, rpctypes.ErrGRPCMemberNotLearner, func(ctx context.Context, c pb.ClusterClient) error {
		_, err := c.MemberPromote(ctx, &pb.MemberPromoteRequest{ID: id})
		return err
	})
}

// Remove removes a member.
func (a Admin) Remove(ctx context.Context, peerURL string) error {
	id, _, err := a.Find(ctx, "", peerURL)
	if err != nil {
		return err
	}
	return a.call(ctx, rpctypes.ErrGRPCMemberNotFound, func(ctx context.Context, c pb.ClusterClient) error {
		_, err := c.MemberRemove(ctx, &pb.MemberRemoveRequest{ID: id})
		return err
	})
}

// Status returns the status of the member with index i. It tries once.
func (a Admin) Status(ctx context.Context, i int) (*pb.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	return pb.NewMaintenanceClient(a[i]).Status(ctx, &pb.StatusRequest{})
}

// Leader waits until one of the members leads, and returns its index and ID. It trusts those with the highest term.
func (a Admin) Leader(ctx context.Context) (index int, id uint64, err error) {
	err = Retry(ctx, func(ctx context.Context) error {
		var newest *pb.StatusResponse
		ids := make([]uint64, len(a))
		for i := range a {
			if s, err := a.Status(ctx, i); err == nil {
				ids[i] = s.Header.MemberId
				if newest == nil || s.RaftTerm > newest.RaftTerm || (s.RaftTerm == newest.RaftTerm && newest.Leader == 0) {
					newest = s
				}
			}
		}
		id = newest.GetLeader()
		if index = slices.Index(ids, id); id == 0 || index < 0 {
			return errors.New("etcdclient: there is no leader")
		}
		return nil
	})
	return index, id, err
}
