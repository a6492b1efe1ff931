package server

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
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

// StartCluster starts a new cluster of n members, and waits until every member serves clients. If one fails to start,
// all are killed. Each member's name (m1, m2, ...) is appended to cfg.DataDir and cfg.LogPath.
func StartCluster(ctx context.Context, cfg Config, n int) ([]*Server, error) {
	urls, err := FreeURLs(2 * n)
	if err != nil {
		return nil, err
	}
	members, errs := make([]*Server, n), make([]error, n)
	var all sync.WaitGroup
	for i := range n {
		c := cfg
		c.Name, c.InitialCluster = MemberName(i), InitialCluster(urls[:n])
		c.PeerURL, c.ClientURL = urls[i], urls[n+i]
		c.DataDir = filepath.Join(cfg.DataDir, c.Name)
		if cfg.LogPath != "" {
			c.LogPath += "-" + c.Name
		}
		all.Go(func() { members[i], errs[i] = Start(ctx, c) })
	}
	all.Wait()
	if err := errors.Join(errs...); err != nil {
		for _, m := range members {
			if m != nil {
				err = errors.Join(err, m.Kill())
			}
		}
		return nil, err
	}
	return members, nil
}
