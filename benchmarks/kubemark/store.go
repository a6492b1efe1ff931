//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/benchmarks/kubemark/exposition"
	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/pkg/testing/certs"
)

const readyTimeout = 3 * time.Minute

// store is the server or cluster being measured, such as etcd or Pebbledash. It has no members if it is external.
type store struct {
	name     string
	binaries binaries
	dir      string
	ca       *certs.Authority
	client   http.Client
	disks    disks
	machines int // the initial number of members in each cluster
	members  []*child
	urls     []string // client URLs of all maxMembers possible members
	// hasConsole is set if the members serve Pebbledash's console and operators' API.
	hasConsole bool

	// mu is held while a member is started, stopped or replaced, and while usage is read.
	mu sync.Mutex
	// stoppedUsage is the total usage of the processes that have been stopped.
	stoppedUsage process.Usage
	// stoppedPeak holds, for each member, the peak memory use of its stopped processes.
	stoppedPeak [maxMembers]int64
	// isDown is set for each member whose latest process is counted in stoppedUsage.
	isDown [maxMembers]bool
}

// prepare creates the certificate, the disks if they are wanted, and the unstarted members.
func (s *store) prepare(wantsDisks bool) error {
	if err := s.ca.Issue("store", "store", "127.0.0.1", operatorsHost); err != nil {
		return err
	}
	config, err := s.ca.Client("kubemark")
	if err != nil {
		return err
	}
	s.client.Transport = &http.Transport{TLSClientConfig: config}
	members := s.machines
	if s.name == storeSplit {
		members *= 1 + len(splitResources)
	}
	if wantsDisks {
		if err := s.disks.mount(s.dir, members); err != nil {
			return err
		}
	}
	for i := range maxMembers {
		s.urls = append(s.urls, memberURL(clientPort, i))
	}
	for i := range members {
		s.members = append(s.members, s.member(i, "--initial-cluster="+initialCluster(i-i%s.machines, s.machines)))
	}
	return nil
}

// launchJoining starts a new member i, which joins the existing cluster of members 0 to i-1.
func (s *store) launchJoining(i int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	m := s.member(i, "--initial-cluster="+initialCluster(0, i+1), "--initial-cluster-state=existing")
	if err := m.start(); err != nil {
		return err
	}
	s.members = append(s.members[:i], m)
	s.isDown[i] = false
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
	body, err := s.fetch(ctx, s.urls[i]+"/health")
	if err != nil {
		return false
	}
	defer body.Close()
	text, err := io.ReadAll(io.LimitReader(body, 1<<10))
	return err == nil && strings.Contains(string(text), `"health":"true"`)
}

// healthTimeout is how long healthyMember waits for each member.
const healthTimeout = time.Second

// healthyMember returns the first healthy member of the main cluster. If there is none, it returns the first that
// answers at all, whose console shows what is wrong.
func (s *store) healthyMember(ctx context.Context) int {
	for _, path := range []string{"/health", "/version"} {
		for i := range s.machines {
			timed, cancel := context.WithTimeout(ctx, healthTimeout)
			body, err := s.fetch(timed, s.urls[i]+path)
			cancel()
			if err == nil {
				_ = body.Close()
				return i
			}
		}
	}
	return 0
}

// dial opens a gRPC connection to a member or to the mirror.
func (s *store) dial(url string) (*grpc.ClientConn, error) {
	config, err := s.ca.Client("kubemark")
	if err != nil {
		return nil, err
	}
	return process.DialTLS(strings.TrimPrefix(url, "https://"), config)
}

// fetch returns the body of a successful response.
func (s *store) fetch(ctx context.Context, url string) (io.ReadCloser, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
	if err != nil {
		return nil, err
	}
	resp, err := s.client.Do(req)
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
	if err := s.members[i].start(); err != nil {
		return err
	}
	s.isDown[i] = false
	return s.disks.attach(s.members[i].Cmd.Process.Pid)
}

// alive returns an error if a member has exited.
func (s *store) alive() error {
	var errs []error
	for _, m := range s.members {
		errs = append(errs, m.CheckRunning())
	}
	return errors.Join(errs...)
}

// waitForExit returns an error as soon as a member has exited, or nil when ctx is done.
// REQUIRES: no member is started or stopped meanwhile.
func (s *store) waitForExit(ctx context.Context) error {
	for pause(ctx, time.Second) {
		if err := s.alive(); err != nil {
			return err
		}
	}
	return nil
}

// killLeader kills the members on the machine of the main cluster's leader, and returns their numbers.
func (s *store) killLeader(ctx context.Context) (killed []int, err error) {
	for machine := range s.machines {
		samples, err := s.metric(ctx, machine, "etcd_server_is_leader")
		if err != nil {
			return nil, err
		}
		if len(samples) == 0 || samples[0].Value == 0 {
			continue
		}
		for i := machine; i < len(s.members); i += s.machines {
			if err := s.members[i].Kill(); err != nil {
				return nil, err
			}
			killed = append(killed, i)
		}
		return killed, nil
	}
	return nil, errors.New("the store has no leader; the machine may be too busy")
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
	s.recordExitLocked(i, used, peak)
	return nil
}

// recordExit records the resource usage of member i, whose process has exited.
func (s *store) recordExit(i int, used process.Usage, peakBytes int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.recordExitLocked(i, used, peakBytes)
}

func (s *store) recordExitLocked(i int, used process.Usage, peakBytes int64) {
	s.stoppedUsage.CPU += used.CPU
	s.stoppedUsage.WrittenBytes += used.WrittenBytes
	s.stoppedPeak[i] = max(s.stoppedPeak[i], peakBytes)
	s.isDown[i] = true
}

// usage sums the CPU time and written bytes of all member processes, both running and stopped.
func (s *store) usage() (process.Usage, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	sum := s.stoppedUsage
	for i, m := range s.members {
		if s.isDown[i] {
			continue
		}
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
		if s.isDown[i] {
			return s.stoppedPeak[i], nil
		}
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
	sum := map[string]float64{}
	for i := range s.members {
		samples, err := s.metric(ctx, i, "pebbledash_group_evaluated_requests_total")
		if err != nil {
			return nil, err
		}
		for _, sample := range samples {
			sum[sample.Labels["group"]] += sample.Value
		}
	}
	return sum, nil
}

// syncs returns the durations of the syncs of all members' logs.
func (s *store) syncs(ctx context.Context) (sum exposition.Histogram, err error) {
	const name = "etcd_disk_wal_fsync_duration_seconds"
	for i := range s.members {
		samples, err := s.metric(ctx, i, name+"_bucket")
		if err != nil {
			return sum, err
		}
		sum = sum.Plus(sumHistograms(exposition.Histograms(samples, name, func(map[string]string) string { return name })))
	}
	return sum, nil
}

// metric returns the series of one of member i's metrics.
func (s *store) metric(ctx context.Context, i int, name string) ([]exposition.Sample, error) {
	return s.metricAt(ctx, s.urls[i], name)
}

func (s *store) metricAt(ctx context.Context, url, name string) ([]exposition.Sample, error) {
	body, err := s.fetch(ctx, url+"/metrics")
	if err != nil {
		return nil, err
	}
	defer body.Close()
	return exposition.Parse(body, func(n string) bool { return n == name })
}
