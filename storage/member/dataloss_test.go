package member_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// A restored member must not take part in the cluster if it routes keys to groups differently from its peers. Here it
// would look for Secrets in the wrong group.
func TestRestoredWithOtherRoutes(t *testing.T) {
	t.Parallel()
	usual, err := route.Parse("pods#pods", "/registry")
	require.NoError(t, err)
	odd, err := route.Parse("pods#pods;secrets#pods", "/registry")
	require.NoError(t, err)
	source := start(t, engine.NewMem(), usual)
	defer source.Close()
	do(t, source, &evaluate.Put{Key: []byte("/registry/secrets/a/b")})
	file := save(t, source)

	c := &cluster{t: t, routes: usual, configure: func(cfg *member.Config) {
		if cfg.Name == "c" {
			cfg.Routes = odd
		}
	}}
	for range 3 {
		defer c.add(false).close()
	}
	for _, n := range c.nodes {
		flags := n.config()
		cfg := restoreConfig(t, file, n.fs, flags.Routes)
		cfg.Name = flags.Name
		cfg.PeerURLs = flags.PeerURLs
		cfg.InitialCluster = flags.InitialCluster
		_, err := member.Restore(t.Context(), cfg)
		require.NoError(t, err)
	}
	c.open(c.nodes[:2]...)
	n := c.nodes[2]
	require.NoError(t, n.open())
	select {
	case err = <-n.failed:
	case <-n.Ready():
	}
	_ = n.Close() // Close would only repeat err.
	n.Member = nil
	n.listener = nil
	require.ErrorContains(t, err, "--resource-groups or --etcd-prefix does not match the cluster")
}
