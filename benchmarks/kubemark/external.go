//go:build linux

package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// These variables tell the process inside the network namespace how to use the external store.
const (
	envPrefix = "PEBBLEDASH_KUBEMARK_PREFIX"
	envEgress = "PEBBLEDASH_KUBEMARK_EGRESS"
)

const (
	connectTimeout = 10 * time.Second
	cleanUpTimeout = time.Minute
)

// external is a store that the user has started. It may hold other data.
type external struct {
	endpoints                 string // URLs, separated by commas
	caFile, certFile, keyFile string
	addresses                 []string // host:port of each endpoint
}

// complete checks the settings, and derives the addresses and absolute paths.
func (e *external) complete() (err error) {
	hasFiles := e.caFile+e.certFile+e.keyFile != ""
	if hasFiles != strings.HasPrefix(e.endpoints, "https://") {
		return errors.New("-endpoints with https need -cacert, or -cert and -key; other stores take none of them")
	}
	if e.endpoints == "" {
		return nil
	}
	scheme := "http"
	if hasFiles {
		scheme = "https"
	}
	for endpoint := range strings.SplitSeq(e.endpoints, ",") {
		u, err := url.Parse(endpoint)
		if err != nil || u.Port() == "" || endpoint != scheme+"://"+u.Host {
			return fmt.Errorf("-endpoints has %q; want %s://HOST:PORT", endpoint, scheme)
		}
		e.addresses = append(e.addresses, u.Host)
	}
	for _, file := range []*string{&e.caFile, &e.certFile, &e.keyFile} {
		if *file != "" && err == nil {
			*file, err = filepath.Abs(*file)
		}
	}
	return err
}

// lend calls use with a new prefix and a tunnel to the store in the environment. Then it deletes the prefix's keys.
//
// REQUIRES: this process is outside the network namespace.
func (e *external) lend(use func() error) (err error) {
	cfg := clientv3.Config{Endpoints: strings.Split(e.endpoints, ","), Logger: zap.NewNop()}
	if strings.HasPrefix(e.endpoints, "https://") {
		files := transport.TLSInfo{TrustedCAFile: e.caFile, CertFile: e.certFile, KeyFile: e.keyFile}
		if cfg.TLS, err = files.ClientConfig(); err != nil {
			return fmt.Errorf("cannot use -cacert, -cert and -key: %w", err)
		}
	}
	c, err := clientv3.New(cfg)
	if err != nil {
		return err
	}
	defer c.Close()
	prefix := "/kubemark-" + strings.ToLower(rand.Text()) + "-"
	if err := checkEmpty(c, prefix); err != nil {
		return fmt.Errorf("cannot use the store at %s; check -endpoints, -cacert, -cert and -key: %w", e.endpoints, err)
	}
	fmt.Fprintf(os.Stderr, "this run's keys in %s begin with %s\n", e.endpoints, prefix)
	defer func() { err = errors.Join(err, cleanUp(c, prefix)) }()
	return withTunnel(e.addresses, func(egressFile string) error {
		for name, value := range map[string]string{envPrefix: prefix, envEgress: egressFile} {
			if err := os.Setenv(name, value); err != nil {
				return err
			}
		}
		return use()
	})
}

func checkEmpty(kv clientv3.KV, prefix string) error {
	ctx, cancel := context.WithTimeout(context.Background(), connectTimeout)
	defer cancel()
	r, err := kv.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err == nil && r.Count > 0 {
		err = fmt.Errorf("%d keys begin with %s", r.Count, prefix)
	}
	return err
}

// cleanUp deletes the prefix's keys. It repeats that until it finds none, since a write may still be on its way.
func cleanUp(kv clientv3.KV, prefix string) error {
	ctx, cancel := context.WithTimeout(context.Background(), cleanUpTimeout)
	defer cancel()
	for {
		r, err := kv.Delete(ctx, prefix, clientv3.WithPrefix())
		if err == nil && r.Deleted == 0 {
			fmt.Fprintln(os.Stderr, "deleted the keys that begin with", prefix)
			return nil
		}
		if !pause(ctx, time.Second) {
			return fmt.Errorf("cannot delete this run's keys; run \"etcdctl del --prefix %s\": %w", prefix, cmp.Or(err, ctx.Err()))
		}
	}
}

// apiserverArgs returns the flags with which kube-apiserver uses the store in the named turn.
func (e *external) apiserverArgs(turnName string) []string {
	return []string{
		"--etcd-servers=" + e.endpoints, "--etcd-cafile=" + e.caFile, "--etcd-certfile=" + e.certFile, "--etcd-keyfile=" + e.keyFile,
		"--etcd-prefix=" + os.Getenv(envPrefix) + turnName, "--egress-selector-config-file=" + os.Getenv(envEgress),
		// A compaction would discard the past of all keys in the store.
		"--etcd-compaction-interval=0",
	}
}
