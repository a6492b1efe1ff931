//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/benchmarks/kubemark/exposition"
	"github.com/pebbledash/pebbledash/benchmarks/process"
)

// Member i listens on clientPort+i*portStep and peerPort+i*portStep. Fixed ports are safe, because the benchmark runs
// in its own network namespace.
const (
	clientPort = 2379
	peerPort   = 2380
	portStep   = 100

	readyTimeout = 3 * time.Minute
)

// store is the server or cluster being measured, such as etcd or Pebbledash.
type store struct {
	name     string
	binaries binaries
	dir      string
	members  []*child
	urls     []string // client URLs of all maxMembers possible members

	// mu is held while a member is started, stopped or replaced, and while usage is read.
	mu sync.Mutex
	// stoppedUsage is the total usage of the processes that have been stopped.
	stoppedUsage process.Usage
	// stoppedPeak holds, for each member, the peak memory use of its stopped processes.
	stoppedPeak [maxMembers]int64
}

// maxMembers is the maximum number of members in the store under test.
const maxMembers = 3

func memberName(i int) string { return fmt.Sprintf("m%d", i+1) }

func memberURL(port, i int) string { return fmt.Sprintf("http://127.0.0.1:%d", port+i*portStep) }

// initialCluster returns the value of --initial-cluster for the first n members.
func initialCluster(n int) string {
	var initial []string
	for i := range n {
		initial = append(initial, memberName(i)+"="+memberURL(peerPort, i))
	}
	return strings.Join(initial, ",")
}

// dataDir returns the data directory in a member's folder.
func dataDir(folder string) string { return filepath.Join(folder, "data") }

func newStore(dir, name string, b binaries, members int) *store {
	s := &store{name: name, binaries: b, dir: dir}
	for i := range maxMembers {
		s.urls = append(s.urls, memberURL(clientPort, i))
	}
	for i := range members {
		s.members = append(s.members, s.member(i, "--initial-cluster="+initialCluster(members)))
	}
	return s
}

// member returns an unstarted process for the i-th server. The given flags are appended to its command line.
func (s *store) member(i int, extraArgs ...string) *child {
	name, folder, peer := memberName(i), filepath.Join(s.dir, memberName(i)), memberURL(peerPort, i)
	return &child{
		name: "store-" + name, binary: s.binaries[s.name], dir: s.dir, data: folder,
		args: append([]string{
			"--name=" + name, "--data-dir=" + dataDir(folder),
			"--listen-client-urls=" + s.urls[i], "--advertise-client-urls=" + s.urls[i],
			"--listen-peer-urls=" + peer, "--initial-advertise-peer-urls=" + peer,
			// kube-apiserver needs progress notifications. 5s is the interval that kubeadm uses.
			"--watch-progress-notify-interval=5s",
		}, extraArgs...),
	}
}

// launchJoining starts a new member i, which joins the existing cluster of members 0 to i-1.
func (s *store) launchJoining(i int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	m := s.member(i, "--initial-cluster="+initialCluster(i+1), "--initial-cluster-state=existing")
	if err := m.start(); err != nil {
		return err
	}
	s.members = append(s.members[:i], m)
	return nil
}

func (s *store) start(ctx context.Context) error {
	for i := range s.members {
		if err := s.launch(i); err != nil {
			return err
		}
	}
	for i := range s.members {
		if err := s.waitMember(ctx, i); err != nil {
			return err
		}
	}
	return nil
}

func (s *store) waitMember(ctx context.Context, i int) error {
	return s.members[i].wait(ctx, readyTimeout, func(ctx context.Context) bool { return s.healthy(ctx, i) })
}

func (s *store) healthy(ctx context.Context, i int) bool {
	body, err := fetch(ctx, s.urls[i]+"/health")
	if err != nil {
		return false
	}
	defer body.Close()
	text, err := io.ReadAll(io.LimitReader(body, 1<<10))
	return err == nil && strings.Contains(string(text), `"health":"true"`)
}

// fetch returns the body of a successful response.
func fetch(ctx context.Context, url string) (io.ReadCloser, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
	if err != nil {
		return nil, err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode != http.StatusOK {
		return nil, errors.Join(fmt.Errorf("%s: %s", url, resp.Status), resp.Body.Close())
	}
	return resp.Body, nil
}

// startMember starts member i, and waits until it serves requests.
func (s *store) startMember(ctx context.Context, i int) error {
	if err := s.launch(i); err != nil {
		return err
	}
	return s.waitMember(ctx, i)
}

func (s *store) launch(i int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.members[i].start()
}

// stopMember shuts down member i, and records its resource usage. The usage during the shutdown is not counted.
func (s *store) stopMember(i int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	m := s.members[i]
	used, err := m.meter.Load().Usage()
	if err != nil {
		return err
	}
	peak, err := m.meter.Load().PeakBytes()
	if err != nil {
		return err
	}
	if err := m.Stop(stopGrace); err != nil {
		return err
	}
	s.stoppedUsage.CPU += used.CPU
	s.stoppedUsage.WrittenBytes += used.WrittenBytes
	s.stoppedPeak[i] = max(s.stoppedPeak[i], peak)
	return nil
}

// usage sums the CPU time and written bytes of all member processes, both running and stopped.
func (s *store) usage() (process.Usage, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	sum := s.stoppedUsage
	for _, m := range s.members {
		u, err := m.meter.Load().Usage()
		if err != nil {
			return sum, err
		}
		sum.CPU += u.CPU
		sum.WrittenBytes += u.WrittenBytes
	}
	return sum, nil
}

// peakBytes returns the sum of the members' peak resident memory.
func (s *store) peakBytes() (int64, error) {
	return s.sum(func(i int) (int64, error) {
		peak, err := s.members[i].meter.Load().PeakBytes()
		return max(peak, s.stoppedPeak[i]), err
	})
}

// residentBytes returns the sum of the members' current resident memory.
func (s *store) residentBytes() (int64, error) {
	return s.sum(func(i int) (int64, error) { return s.members[i].meter.Load().RSSBytes() })
}

// diskBytes returns the total size of the data directories.
func (s *store) diskBytes() (int64, error) {
	return s.sum(func(i int) (int64, error) { return s.members[i].meter.Load().DiskBytes() })
}

func (s *store) sum(of func(i int) (int64, error)) (int64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var sum int64
	for i := range s.members {
		n, err := of(i)
		if err != nil {
			return 0, err
		}
		sum += n
	}
	return sum, nil
}

// requests returns how many requests each raft group has evaluated since the members started. It is empty for etcd.
func (s *store) requests(ctx context.Context) (map[string]float64, error) {
	const evaluated = "pebbledash_group_evaluated_requests_total"
	sum := map[string]float64{}
	for _, url := range s.urls[:len(s.members)] {
		body, err := fetch(ctx, url+"/metrics")
		if err != nil {
			return nil, err
		}
		samples, err := exposition.Parse(body, func(name string) bool { return name == evaluated })
		if err := errors.Join(err, body.Close()); err != nil {
			return nil, err
		}
		for _, sample := range samples {
			sum[sample.Labels["group"]] += sample.Value
		}
	}
	return sum, nil
}
