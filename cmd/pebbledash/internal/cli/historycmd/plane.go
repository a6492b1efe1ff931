package historycmd

import (
	"bytes"
	"cmp"
	"context"
	"fmt"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// PlaneIn returns the control plane of a restored backup that the value of --etcd-prefix selects. The value may be empty.
func PlaneIn(ctx context.Context, restored *backup.Restored, etcdPrefix string) (route.Prefix, error) {
	prefix, err := route.ParsePrefix(cmp.Or(etcdPrefix, route.DefaultEtcdPrefix))
	if err != nil {
		return "", subcommand.UsageError{Err: err}
	}
	planes := route.NewPlanes(prefix)
	root := []byte(prefix.Root())
	hasKeys := false
	err = restored.Keys(ctx, mvcc.SpanOf([]byte("/"), []byte(route.PathEnd("/"))), func(key []byte) bool {
		planes.Observe(key)
		hasKeys = hasKeys || bytes.HasPrefix(key, root)
		return false // The values are not needed.
	}, nil)
	switch {
	case err != nil:
		return "", err
	case etcdPrefix == "":
		return route.Choose(prefix, planes.Seen())
	case !hasKeys:
		return "", fmt.Errorf("--etcd-prefix: the backup has no keys below %s at that moment; its control planes are: %s",
			prefix, cmp.Or(route.Summarize(planes.Seen()), "none"))
	}
	return prefix, nil
}
