//go:build linux

package crowds

import (
	"context"
	"maps"
	"regexp"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

const (
	// retryPause is the mean pause of a client after a call that has failed.
	retryPause = time.Second
	// maxCallsPerSecond bounds the calls of a crowd, so that thousands of refused clients leave the processors to the members.
	maxCallsPerSecond = 3000
	// maxOutcomes bounds the different outcomes that a tally lists.
	maxOutcomes = 20
)

// The outcomes of a crowd's call, apart from errors.
const (
	served = "served"
	gaveUp = "gave up"
	// held counts the calls that were answered, and are kept open. They end with a second outcome.
	held = "held"
)

// A tally counts the calls of a crowd.
type tally struct {
	Calls int
	// Outcomes counts the calls that have ended, by their outcome or error.
	Outcomes map[string]int
	// Bytes counts the values that writers have written, or the answers that readers have read.
	Bytes int
}

// A recorder fills a tally. It may be used concurrently.
type recorder struct {
	mu    sync.Mutex // guards tally
	tally tally
}

// portsAndStreams matches the parts of an error that differ from call to call.
var portsAndStreams = regexp.MustCompile(`:\d{4,5}\b|stream ID \d+; `)

func (r *recorder) addCall() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.tally.Calls++
}

func (r *recorder) addBytes(n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.tally.Bytes += n
}

func (r *recorder) addOutcome(outcome string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.tally.Outcomes == nil {
		r.tally.Outcomes = map[string]int{served: 0}
	}
	if _, isKnown := r.tally.Outcomes[outcome]; !isKnown {
		outcome = portsAndStreams.ReplaceAllString(outcome, "")
	}
	if _, isKnown := r.tally.Outcomes[outcome]; !isKnown && len(r.tally.Outcomes) >= maxOutcomes {
		outcome = "other errors"
	}
	r.tally.Outcomes[outcome]++
}

func (r *recorder) current() tally {
	r.mu.Lock()
	defer r.mu.Unlock()
	t := r.tally
	t.Outcomes = maps.Clone(t.Outcomes)
	return t
}

// A pacer spreads work over time. It may be used concurrently.
type pacer struct {
	mu sync.Mutex // guards paidAt
	// paidAt is the time at which all work so far is paid for.
	paidAt time.Time
}

// pay waits until earlier work and the given cost are paid for. The pacer saves up to a second of unused time.
func (p *pacer) pay(ctx context.Context, cost time.Duration) {
	now := wall.Now()
	p.mu.Lock()
	p.paidAt = now.Add(max(p.paidAt.Sub(now), -time.Second) + cost)
	wait := p.paidAt.Sub(now)
	p.mu.Unlock()
	sleep(ctx, wait)
}

// A population is the state that all crowds of a draw share.
type population struct {
	task task
	draw *draw
	// began is closed when all clients exist. Early ones would keep the others from being created.
	began chan struct{}
	// writes bounds the successful writes of all crowds.
	writes pacer
	// compactedRevision is the revision of the latest compaction that was asked for.
	compactedRevision atomic.Int64
}

// crowdsResult is the result of the crowds' process.
type crowdsResult struct {
	Crowds    []tally
	Compactor tally
}

// processNames returns the names of the tasks that run the crowds. A crowd of a row has its own process. Otherwise one
// that keeps its process busy would turn the others into slow readers and senders.
func (d *draw) processNames() (names []string) {
	if d.store.Scale == 0 {
		return []string{crowdsName}
	}
	for i := range d.crowds {
		names = append(names, crowdName(i))
	}
	return names
}

// runCrowds runs the crowds and the compactions until ctx ends. The exit of the process ends the calls.
func runCrowds(ctx context.Context, t task, onReady func()) (crowdsResult, error) {
	pop := &population{task: t, draw: t.draw(), began: make(chan struct{})}
	running := context.WithoutCancel(ctx)
	recorders := make([]recorder, len(pop.draw.crowds))
	for i, c := range pop.draw.crowds {
		if t.Name != crowdsName && t.Name != crowdName(i) {
			continue
		}
		id, err := t.identity(crowdName(i), firstCrowdHost+i)
		if err != nil {
			return crowdsResult{}, err
		}
		switch c.kind {
		case writers:
			err = pop.startWriters(running, c, id, &recorders[i])
		case callers:
			err = pop.startCallers(running, c, id, &recorders[i], int64(i)*crowdCalls)
		default:
			err = pop.startReaders(running, c, id, &recorders[i], t.StoredFrom[i])
		}
		if err != nil {
			return crowdsResult{}, err
		}
	}
	var compactions recorder
	if err := pop.startCompactor(running, &compactions); err != nil {
		return crowdsResult{}, err
	}
	onReady()
	close(pop.began)
	<-ctx.Done()
	result := crowdsResult{Compactor: compactions.current()}
	for i := range recorders {
		result.Crowds = append(result.Crowds, recorders[i].current())
	}
	return result, nil
}

// connections returns the number of a crowd's connections. Each of its members gets at least one, if there are enough clients.
func (c crowd) connections() int {
	return max((c.clients+c.clientsPerConnection-1)/c.clientsPerConnection, min(len(c.members), c.clients))
}

// endpoint returns the member to which one of a crowd's connections goes.
func (pop *population) endpoint(c crowd, connection int) string {
	return pop.task.Endpoints[c.members[connection%len(c.members)]]
}

// repeat is the life of one client. The call returns its outcome. All clients of a crowd share the pacer.
func (pop *population) repeat(ctx context.Context, c crowd, client int, calls *pacer, r *recorder, call func(context.Context) string, onServed func()) {
	<-pop.began
	// Each client has its own pause, so that they do not all come back together.
	pause := retryPause/2 + retryPause*time.Duration(client)/time.Duration(c.clients)
	for sleep(ctx, c.arrival); ctx.Err() == nil; {
		r.addCall()
		patient, cancel := context.WithTimeout(ctx, c.patience)
		outcome := call(patient)
		if outcome != served && patient.Err() != nil {
			outcome = gaveUp
		}
		cancel()
		r.addOutcome(outcome)
		if outcome == served {
			onServed()
		} else if outcome != gaveUp {
			sleep(ctx, pause)
		}
		calls.pay(ctx, time.Second/maxCallsPerSecond)
	}
}

// startCompactor compacts as kube-apiserver does: at each interval, to the revision that it saw one interval before.
func (pop *population) startCompactor(ctx context.Context, r *recorder) error {
	interval := pop.draw.compactionInterval
	if interval == 0 {
		return nil
	}
	id, err := pop.task.identity(operatorName, operatorHost)
	if err != nil {
		return err
	}
	var members []pb.KVClient
	for _, endpoint := range pop.task.Endpoints {
		conn, err := id.connect(endpoint)
		if err != nil {
			return err
		}
		members = append(members, pb.NewKVClient(conn))
	}
	// The first revision is read before the crowds come, which can starve this process for a whole interval.
	revision := pop.compact(ctx, members[0], 0, r)
	go func() {
		sleep(ctx, interval)
		for round := 1; ctx.Err() == nil; round++ {
			timed, cancel := context.WithTimeout(ctx, interval)
			revision = pop.compact(timed, members[round%len(members)], revision, r)
			<-timed.Done()
			cancel()
		}
	}()
	return nil
}

// compact compacts to a revision, unless that has happened. It returns the revision for the next compaction.
func (pop *population) compact(ctx context.Context, member pb.KVClient, revision int64, r *recorder) int64 {
	current, readErr := member.Range(ctx, &pb.RangeRequest{Key: []byte("compact_rev_key"), Serializable: true})
	if revision > pop.compactedRevision.Load() {
		pop.compactedRevision.Store(revision)
		r.addCall()
		_, err := member.Compact(ctx, &pb.CompactionRequest{Revision: revision})
		r.addOutcome(outcomeOf(err))
	}
	if readErr != nil {
		return revision
	}
	return current.Header.Revision
}

func outcomeOf(err error) string {
	if err != nil {
		return err.Error()
	}
	return served
}
