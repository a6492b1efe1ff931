package discovery

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/pemfile"
	"github.com/pebbledash/pebbledash/storage/member"
)

// registry is the key prefix in the discovery service. The layout is the same as in etcd:
//
//	/_etcd/registry/TOKEN/_config/size      how many members the cluster begins with
//	/_etcd/registry/TOKEN/members/ID        name=url,name=url
//
// If the size is n, the cluster consists of the first n members that register.
const registry = "/_etcd/registry/"

// maxBackoff is the longest wait between two failed requests.
const maxBackoff = 30 * time.Second

// pollInterval is the longest wait between two reads of the member list. The list must be polled, because a watch on a
// partitioned server receives neither events nor an error.
const pollInterval = 30 * time.Second

// service is one member's client of a discovery service.
type service struct {
	cfg    Config
	client *clientv3.Client
	// id is this member's ID. self is the value that the member registers, in the form name=url,name=url.
	id, self string
}

func findAtService(ctx context.Context, cfg Config) (Cluster, error) {
	s := &service{cfg: cfg, self: member.FormatPeerURLs(cfg.Name, options.Strings(cfg.PeerURLs))}
	self, err := member.ParseInitialCluster(s.self, cfg.Token)
	if err != nil {
		return Cluster{}, err
	}
	s.id = member.FormatID(self.Members[0].ID)
	if s.client, err = connect(ctx, cfg); err != nil {
		return Cluster{}, err
	}
	defer s.client.Close()
	members, err := s.join(ctx)
	if err != nil {
		return Cluster{}, fmt.Errorf("cannot get the cluster's member list from the discovery service (--discovery-endpoints): %w", err)
	}
	cfg.Logger.Info("found the members of the cluster at the discovery service", "members", members)
	return Cluster{Members: members, Token: cfg.Token, Self: cfg.Name}, nil
}

// join registers the member, and returns all members once they have registered.
func (s *service) join(ctx context.Context) (string, error) {
	size, err := s.size(ctx)
	if err != nil {
		return "", err
	}
	members, _, err := s.members(ctx, size)
	if err != nil {
		return "", err
	}
	if len(members) < size {
		err = s.retry(ctx, func(ctx context.Context) error {
			_, err := s.client.Put(ctx, s.prefix()+"members/"+s.id, s.self)
			return err
		})
	}
	for err == nil {
		var revision int64
		if members, revision, err = s.members(ctx, size); err != nil {
			break
		}
		if len(members) == size {
			return strings.Join(members, ","), checkNames(members)
		}
		s.cfg.Logger.Info("waiting for the other members to register at the discovery service", "found", len(members), "size", size)
		err = s.wait(ctx, revision)
	}
	return "", err
}

// checkNames returns an error if several processes have registered under one name. They would all vote with the same
// member ID.
func checkNames(members []string) error {
	seen := map[string]bool{}
	for _, m := range members {
		name, _, _ := strings.Cut(m, "=")
		if seen[name] {
			return fmt.Errorf("several members have registered as %q: give each its own --name, and use a new --discovery-token", name)
		}
		seen[name] = true
	}
	return nil
}

func (s *service) prefix() string { return registry + s.cfg.Token + "/" }

// size returns how many members the cluster begins with.
func (s *service) size(ctx context.Context) (int, error) {
	var value string
	key := s.prefix() + "_config/size"
	err := s.retry(ctx, func(ctx context.Context) error {
		answer, err := s.client.Get(ctx, key)
		if err == nil && len(answer.Kvs) > 0 {
			value = string(answer.Kvs[0].Value)
		}
		return err
	})
	if err != nil {
		return 0, err
	}
	if value == "" {
		return 0, errors.New("no cluster size is set for this --discovery-token: write the number of members to the key " +
			registry + "TOKEN/_config/size")
	}
	size, err := strconv.Atoi(strings.TrimSpace(value))
	if err != nil || size <= 0 {
		return 0, fmt.Errorf("the cluster size (.../_config/size) must be a positive number, not %q", value)
	}
	return size, nil
}

// members returns up to clusterSize members, in the order in which they registered. It also returns the revision of the
// read.
func (s *service) members(ctx context.Context, clusterSize int) ([]string, int64, error) {
	var answer *clientv3.GetResponse
	err := s.retry(ctx, func(ctx context.Context) (err error) {
		answer, err = s.client.Get(ctx, s.prefix()+"members/", clientv3.WithPrefix(),
			clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend))
		return err
	})
	if err != nil {
		return nil, 0, err
	}
	var members []string
	hasSelf := false
	for _, kv := range answer.Kvs {
		if strings.Contains(string(kv.Value), "=") && len(members) < clusterSize {
			members = append(members, strings.TrimSpace(string(kv.Value)))
			hasSelf = hasSelf || strings.HasSuffix(string(kv.Key), "/"+s.id)
		}
	}
	// Fail if other members have taken all places in the cluster.
	if len(members) == clusterSize && !hasSelf {
		return nil, 0, fmt.Errorf("the cluster already has its %d members: use another --discovery-token, or join with --initial-cluster-state=existing", clusterSize)
	}
	return members, answer.Header.Revision, nil
}

// wait watches the member list until a member registers after the given revision. It returns earlier if the watch
// fails, or if pollInterval has elapsed.
func (s *service) wait(ctx context.Context, revision int64) error {
	watching, cancel := context.WithCancel(ctx)
	defer cancel()
	timer := s.cfg.Clock.NewTimer(pollInterval)
	defer timer.Stop()
	// The call to Watch hangs if the server does not answer, so run it in a goroutine.
	go func() {
		defer cancel()
		for answer := range s.client.Watch(watching, s.prefix()+"members/", clientv3.WithPrefix(), clientv3.WithRev(revision+1)) {
			if answer.Err() != nil || len(answer.Events) > 0 {
				// It is safe to ignore a watch error. The caller reads the member list next, and will notice any
				// lasting failure then.
				return
			}
		}
	}()
	select {
	case <-watching.Done():
	case <-timer.C():
	}
	return ctx.Err()
}

// retry repeats a request until it succeeds or ctx is done.
func (s *service) retry(ctx context.Context, request func(context.Context) error) error {
	for backoff := time.Second; ; backoff = min(2*backoff, maxBackoff) {
		requestCtx, cancel := context.WithTimeout(ctx, s.cfg.RequestTimeout)
		err := request(requestCtx)
		cancel()
		if err == nil || ctx.Err() != nil {
			return errors.Join(err, ctx.Err())
		}
		s.cfg.Logger.Warn("the discovery service does not answer, trying again", "error", err, "after", backoff.String())
		_ = clock.Sleep(ctx, s.cfg.Clock, backoff) // The next request notices that ctx has ended.
	}
}

func connect(ctx context.Context, cfg Config) (*clientv3.Client, error) {
	config, err := tlsOf(cfg.DiscoveryConfig)
	if err != nil {
		return nil, err
	}
	return clientv3.New(clientv3.Config{
		Context: ctx, Endpoints: cfg.Endpoints, TLS: config, Logger: zap.NewNop(),
		DialTimeout: cfg.DialTimeout, DialKeepAliveTime: cfg.KeepAliveTime, DialKeepAliveTimeout: cfg.KeepAliveTimeout,
		Username: cfg.User, Password: cfg.Password, Token: cfg.AuthToken,
	})
}

// tlsOf returns the TLS configuration for the discovery service, or nil if TLS is not used.
func tlsOf(cfg options.DiscoveryConfig) (*tls.Config, error) {
	if cfg.Insecure && cfg.CertFile == "" && cfg.TrustedCAFile == "" && !cfg.SkipVerify && cfg.ServerName == "" {
		return nil, nil
	}
	config, err := pemfile.LoadClientTLS("discovery-", cfg.TrustedCAFile, cfg.CertFile, cfg.KeyFile)
	if err != nil {
		return nil, err
	}
	config.ServerName = cfg.ServerName
	config.InsecureSkipVerify = cfg.SkipVerify
	return config, nil
}
