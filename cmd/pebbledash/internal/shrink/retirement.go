package shrink

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/gateway/memberpb"
	"github.com/pebbledash/pebbledash/gateway/operators/checkup"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

const (
	// retryTimeout exceeds the five seconds for which a cluster refuses changes after a member has connected.
	retryTimeout  = 20 * time.Second
	retryInterval = 250 * time.Millisecond
	// viewTimeout limits the wait for a member's view of the others.
	viewTimeout = 15 * time.Second
)

// A Retirement removes one member, dead or alive.
type Retirement struct {
	cfg       dial.Config
	clusterID uint64
	// Member is the one that leaves.
	Member *pb.Member
	// Voters holds the voters that stay.
	Voters []*pb.Member
}

// PlanRetirement finds the member with the given name or ID, and checks that the cluster can do without it.
func PlanRetirement(ctx context.Context, cfg dial.Config, name string) (*Retirement, error) {
	conn, list, err := listMembers(ctx, cfg)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	r := &Retirement{cfg: cfg, clusterID: list.GetHeader().GetClusterId()}
	if r.Member, err = find(list.Members, name); err != nil {
		return nil, err
	}
	if err := checkRoot(ctx, conn); err != nil {
		return nil, err
	}
	r.noteMembers(list.Members)
	view, err := fetchView(ctx, conn)
	if err != nil {
		return nil, fmt.Errorf("cannot learn which members serve, so nothing was changed; repeat the command, or name another endpoint: %w", err)
	}
	return r, r.checkQuorumStays(ctx, list.GetHeader().GetMemberId(), view)
}

// fetchView returns what a member knows of the others. The view is empty if the member runs etcd or the last release.
func fetchView(ctx context.Context, conn grpc.ClientConnInterface) (*checkup.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, viewTimeout)
	defer cancel()
	view := &checkup.Status{}
	answer, err := memberpb.NewCheckupClient(conn).Status(ctx, &memberpb.StatusRequest{})
	switch {
	case status.Code(err) == codes.Unimplemented:
		return view, nil
	case err != nil:
		return nil, err
	}
	return view, json.Unmarshal(answer.Json, view)
}

func find(members []*pb.Member, name string) (*pb.Member, error) {
	var named *pb.Member
	var all []string
	isAmbiguous := false
	for _, m := range members {
		if fmt.Sprintf("%x", m.ID) == name {
			return m, nil
		}
		if m.Name == name {
			isAmbiguous = isAmbiguous || (named != nil && !isSame(named, m))
			named = m
		}
		all = append(all, fmt.Sprintf("%q (%x)", m.Name, m.ID))
	}
	slices.Sort(all)
	switch {
	case named == nil:
		return nil, fmt.Errorf("no member has the name or ID %q; the members are %s", name, strings.Join(all, ", "))
	case isAmbiguous:
		return nil, fmt.Errorf("several members have the name %q, so give an ID; the members are %s", name, strings.Join(all, ", "))
	}
	return named, nil
}

// isSame reports whether two entries stand for one member. A repair changes the ID, and lists both for a moment.
func isSame(a, b *pb.Member) bool {
	return a.ID == b.ID || slices.ContainsFunc(a.PeerURLs, func(u string) bool { return slices.Contains(b.PeerURLs, u) })
}

// noteMembers sets r.Voters, and returns the entries of the member that leaves.
func (r *Retirement) noteMembers(members []*pb.Member) (leaving []*pb.Member) {
	r.Voters = nil
	for _, m := range members {
		if isSame(m, r.Member) {
			leaving = append(leaving, m)
		} else if !m.IsLearner {
			r.Voters = append(r.Voters, m)
		}
	}
	return leaving
}

// checkQuorumStays returns an error if the cluster needs the member. The leader checks that too, but a flag turns its check
// off, and it names no member. answering is the ID of a member that has a quorum, and view is its view.
func (r *Retirement) checkQuorumStays(ctx context.Context, answering uint64, view *checkup.Status) error {
	check := func(m *pb.Member) error {
		switch seen := view.Member(fmt.Sprintf("%x", m.ID)); {
		case m.ID == answering:
			return nil
		case len(m.ClientURLs) == 0:
			return errors.New("it has never started")
		case seen != nil && seen.Leader != "":
			return nil // Its client URLs might be out of this machine's reach, as through a tunnel.
		}
		return checkServes(ctx, r.cfg, m)
	}
	switch {
	case len(r.Voters) == 0:
		return fmt.Errorf("%s is the only voter, and cannot be retired; let another member join first", describe(r.Member))
	case r.Member.IsLearner, len(view.Members) == 0 && check(r.Member) != nil:
		return nil // The cluster has a quorum without it.
	}
	var failures []string
	for _, m := range r.Voters {
		if err := check(m); err != nil {
			failures = append(failures, fmt.Sprintf("\n%s does not serve: %v", describe(m), err))
		}
	}
	if serving := len(r.Voters) - len(failures); serving <= len(r.Voters)/2 {
		return fmt.Errorf("retiring %s would cost the quorum, because only %d of the other %d voters would serve; start or retire "+
			"the others first:%s", describe(r.Member), serving, len(r.Voters), strings.Join(failures, ""))
	}
	return ctx.Err()
}

// Finish removes the member. It succeeds once the cluster no longer lists it.
func (r *Retirement) Finish(ctx context.Context) error {
	// The given endpoints may lead only to the member that leaves.
	cfg := r.cfg
	for _, m := range r.Voters {
		cfg.Endpoints = slices.Concat(cfg.Endpoints, m.ClientURLs)
	}
	for began := time.Now(); ; {
		isDone, err := r.removeOne(ctx, cfg)
		switch {
		case isDone:
			return nil
		case err == nil:
			continue
		case errors.Is(err, rpctypes.ErrGRPCMemberNotEnoughStarted),
			errors.Is(err, rpctypes.ErrGRPCUnhealthy) && time.Since(began) > retryTimeout:
			return fmt.Errorf("retiring %s would cost the quorum, because the leader is connected to too few of the others; "+
				"start or retire those first", describe(r.Member))
		case !IsTransient(err) && !errors.Is(err, rpctypes.ErrGRPCMemberNotFound):
			return err
		case time.Since(began) > retryTimeout, clock.Sleep(ctx, clock.Real{}, retryInterval) != nil:
			return fmt.Errorf("cannot tell whether %s has left, so repeat the command: %w", describe(r.Member), err)
		}
	}
}

// removeOne removes one entry of the member, and reports whether none is left.
func (r *Retirement) removeOne(ctx context.Context, cfg dial.Config) (isDone bool, _ error) {
	conn, list, err := listMembers(ctx, cfg)
	if err != nil {
		return false, err
	}
	defer conn.Close()
	if id := list.GetHeader().GetClusterId(); id != r.clusterID {
		return false, fmt.Errorf("the endpoints lead to the clusters %x and %x; correct them, and repeat the command", r.clusterID, id)
	}
	leaving := r.noteMembers(list.Members)
	if len(leaving) == 0 {
		return true, nil
	}
	answer, err := pb.NewClusterClient(conn).MemberRemove(ctx, &pb.MemberRemoveRequest{ID: leaving[0].ID})
	return err == nil && len(r.noteMembers(answer.Members)) == 0, err
}

// IsTransient reports whether a call has failed for want of a connection, a leader or time.
func IsTransient(err error) bool {
	code := status.Code(err)
	return code == codes.Unavailable || code == codes.DeadlineExceeded
}
