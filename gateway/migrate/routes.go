package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// ControlPlanes returns the control planes that a member with the given --etcd-prefix would find in a snapshot.
func ControlPlanes(ctx context.Context, file *snapshot.File, configured route.Prefix) ([]route.Prefix, error) {
	if configured.IsPattern() {
		configured = route.DefaultEtcdPrefix // Trust only markers: a pattern may also match their parent folders.
	}
	planes := route.NewPlanes(configured)
	_, err := file.Versions(ctx, func(v *mvcc.Version) error {
		planes.Observe(v.Key)
		return nil
	})
	return planes.Actual(planes.Seen()...), err
}

var errRoutesMiss = errors.New("the destination's raft groups would stay empty")

// checkRoutes refuses to begin a migration if the destination's raft groups miss all control planes in the snapshot.
// The groups cannot be changed afterwards.
func (m *migration) checkRoutes(ctx context.Context, file *snapshot.File) error {
	if m.isResuming {
		return nil
	}
	dst, err := historypb.NewControlPlanesClient(m.dst.conn).List(ctx, &historypb.ListControlPlanesRequest{})
	if err == nil && !dst.Routed {
		return nil
	}
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	configured := route.Prefix(dst.Configured)
	all, err := ControlPlanes(ctx, file, configured)
	if err != nil || len(all) == 0 || slices.ContainsFunc(all, configured.Matches) {
		return err
	}
	pattern, _ := route.CommonPattern(all)
	return fmt.Errorf("%w: the source keeps its Kubernetes objects below %s, but the destination was created with %s; "+
		"delete the destination's data directories, and start its members with %s",
		errRoutesMiss, route.Summarize(all), configured.Flag(), cmp.Or(pattern, all[0]).Flag())
}
