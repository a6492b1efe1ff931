package shrink

import (
	"context"
	"errors"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/dial"
)

// Plan returns descriptions of the members that repeated calls of [Step] would remove.
func Plan(ctx context.Context, cfg dial.Config, keep []string) (names []string, err error) {
	err = withLeaving(ctx, cfg, keep, func(conn *grpc.ClientConn, leaving []*pb.Member) error {
		if err := checkRoot(ctx, conn); err != nil {
			return err
		}
		for _, m := range leaving {
			names = append(names, describe(m))
		}
		return nil
	})
	return names, err
}

// Step removes one member whose name is not in keep, and returns a description of it. It returns "" if there is none.
func Step(ctx context.Context, cfg dial.Config, keep []string) (removed string, err error) {
	err = withLeaving(ctx, cfg, keep, func(conn *grpc.ClientConn, leaving []*pb.Member) (refusals error) {
		// The cluster may need a running member for its quorum until a stopped one is gone, so try each.
		for _, m := range leaving {
			_, err := pb.NewClusterClient(conn).MemberRemove(ctx, &pb.MemberRemoveRequest{ID: m.ID})
			if err == nil {
				removed = describe(m)
				return nil
			}
			refusals = errors.Join(refusals, fmt.Errorf("cannot remove %s: %w", describe(m), err))
		}
		return refusals
	})
	return removed, err
}

func describe(m *pb.Member) string { return fmt.Sprintf("member %x (%s)", m.ID, m.Name) }

// listMembers returns the current members, and the connection to the one that has answered.
func listMembers(ctx context.Context, cfg dial.Config) (conn *grpc.ClientConn, list *pb.MemberListResponse, err error) {
	conn, err = dial.First(ctx, cfg, func(ctx context.Context, conn *grpc.ClientConn) (err error) {
		list, err = pb.NewClusterClient(conn).MemberList(ctx, &pb.MemberListRequest{Linearizable: true})
		return err
	})
	return conn, list, err
}

// checkRoot returns an error unless the caller may remove members. Listing the users needs the same role.
func checkRoot(ctx context.Context, conn *grpc.ClientConn) error {
	if _, err := pb.NewAuthClient(conn).UserList(ctx, &pb.AuthUserListRequest{}); err != nil {
		return fmt.Errorf("cannot confirm the role root, which the removal of members needs: %w", err)
	}
	return nil
}

// withLeaving calls fn with the members that are not in keep, if there are any, and if the others serve.
func withLeaving(ctx context.Context, cfg dial.Config, keep []string, fn func(*grpc.ClientConn, []*pb.Member) error) error {
	conn, list, err := listMembers(ctx, cfg)
	if err != nil {
		return err
	}
	defer conn.Close()
	var leaving, staying []*pb.Member
	for _, m := range list.Members {
		if !slices.Contains(keep, m.Name) {
			leaving = append(leaving, m)
		} else if !m.IsLearner {
			staying = append(staying, m)
		}
	}
	if len(leaving) == 0 {
		return nil
	}
	if len(staying) < len(keep) && slices.ContainsFunc(leaving, func(m *pb.Member) bool { return !m.IsLearner }) {
		return fmt.Errorf("only %d of %v are voting members; check the names, or wait until all have joined", len(staying), keep)
	}
	for _, m := range staying {
		if err := checkServes(ctx, cfg, m); err != nil {
			return fmt.Errorf("member %s would stay, but does not serve; start or replace it first: %w", m.Name, err)
		}
	}
	return fn(conn, leaving)
}

func checkServes(ctx context.Context, cfg dial.Config, m *pb.Member) error {
	cfg.Endpoints = m.ClientURLs
	conn, err := dial.First(ctx, cfg, func(ctx context.Context, conn *grpc.ClientConn) error {
		list, err := pb.NewClusterClient(conn).MemberList(ctx, &pb.MemberListRequest{Linearizable: true})
		if err == nil && list.GetHeader().GetMemberId() != m.ID {
			return errors.New("another member answers at its client URL")
		}
		return err
	})
	if err != nil {
		return err
	}
	return conn.Close()
}
