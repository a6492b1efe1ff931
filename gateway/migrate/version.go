package migrate

import (
	"context"
	"errors"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"k8s.io/apimachinery/pkg/util/version"
)

// errUnsupported means that the source lacks what a migration or a mirror needs.
var errUnsupported = errors.New("the source cannot be copied")

// An age tells whether a cluster has members of etcd 3.4 or older. AuthStatus is an entry of etcd's log, and those members
// crash when they apply it, again at each start.
type age int

const (
	// modern means etcd 3.5 or later, or Pebbledash.
	modern age = iota
	// upgrading means that the member is modern, but its cluster is not.
	upgrading
	old
)

// findAge returns errUnsupported if the cluster only imitates etcd.
func (c *cluster) findAge(ctx context.Context) (age, error) {
	st, err := c.status(ctx)
	if status.Code(err) == codes.Unimplemented || (err == nil && st.GetHeader().GetClusterId() == 0) {
		return old, fmt.Errorf("%w: it only imitates a part of etcd, as kine does, and has neither a cluster ID nor snapshots", errUnsupported)
	}
	if err != nil {
		return old, err
	}
	v, err := version.ParseGeneric(st.Version)
	switch {
	case err != nil || v.LessThan(version.MajorMinor(3, 5)):
		return old, nil
	case v.AtLeast(version.MajorMinor(3, 6)):
		return modern, nil // The members of a cluster are at most one minor version apart.
	}
	// Only this call tells the version of a 3.5 member's cluster. It changes nothing, and enters no log. It passes if the
	// cluster is one minor version above the given one.
	_, err = c.maintenance.Downgrade(ctx, &pb.DowngradeRequest{Action: pb.DowngradeRequest_VALIDATE, Version: "3.4.0"})
	switch {
	case err == nil || isEtcdError(err, rpctypes.ErrGRPCDowngradeInProcess):
		return modern, nil // The members that a downgrade leads to know AuthStatus.
	case isEtcdError(err, rpctypes.ErrGRPCInvalidDowngradeTargetVersion) || status.Code(err) == codes.Unimplemented:
		return upgrading, nil
	}
	return old, err
}
