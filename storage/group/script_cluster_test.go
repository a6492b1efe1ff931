package group_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
	"github.com/pebbledash/pebbledash/storage/sim"
)

func (m *member) name() string { return fmt.Sprintf("m%d", m.id) }

// create makes a cluster:
//
//	cluster members=N groups=(core,GROUP,...) [piece=BYTES]
//
// Its members are m1, m2 and so on. m1 leads all groups, and is the sequencer. A key pods/a belongs to the group pods,
// if there is one, and otherwise to core. If an entry is longer than 4*BYTES, it is cut into pieces of size BYTES.
func (s *script) create(d *datadriven.TestData) {
	size := 0
	piece := 0
	d.ScanArgs(s.t, "members", &size)
	d.MaybeScanArgs(s.t, "piece", &piece)
	for _, a := range d.CmdArgs {
		if a.Key == "groups" {
			s.groups = a.Vals
		}
	}
	c := &cluster{
		seed: 1, rng: rand.New(rand.NewPCG(1, 0)), clock: clock.NewManual(time.Unix(0, 0)), model: sim.NewModel(),
		sent: map[int]*call{}, callByRevision: map[int64]*call{}, revisionOf: map[int]int64{}, leases: map[int64]*leaseTruth{},
		maxAnsweredRevision: mvcc.FirstRevision, out: io.Discard, electionTicks: 10, pieceBytes: piece, longBytes: 1 << 20,
	}
	var routes []string
	for _, name := range s.groups[1:] {
		routes = append(routes, name+"#"+name)
	}
	var err error
	c.table, err = route.Parse(strings.Join(routes, ";"), "/")
	must(err)
	for _, g := range c.table.Groups() {
		c.groups = append(c.groups, g.ID)
	}
	c.net.c = c
	c.requests.c = c
	for id := range uint64(size) {
		c.founders = append(c.founders, id+1)
	}
	c.truth = newTruth(len(c.groups), c.founders)
	for range c.founders {
		c.newMember(false).open()
	}
	s.c = c
	s.act(c.members, anyAction)
	s.printChanges()
	for _, mg := range c.members[0].groups {
		mg.RequestLeadership(true)
	}
	s.act(c.members, anyAction)
	s.printChanges()
	s.printer.take() // Discard the output of the setup, which is the same in every script.
	s.printer.printf("m1 leads in term 2, and is the sequencer of epoch 2")
}

// receive runs the script command "receive", which delivers pending messages to members.
func (s *script) receive(d *datadriven.TestData, members []*member) {
	from := ""
	n := 0
	d.MaybeScanArgs(s.t, "from", &from)
	d.MaybeScanArgs(s.t, "n", &n)
	for _, m := range members {
		for _, o := range s.c.members {
			if from != "" && from != o.name() {
				continue
			}
			l := &s.c.net.links[o.id][m.id]
			for i := 0; len(l.queue) > 0 && (n == 0 || i < n); i++ {
				s.c.net.deliver(o.id, m.id)
			}
		}
	}
}

// put runs the script command "put", which sends a write request to m.
func (s *script) put(d *datadriven.TestData, m *member, keys []string) {
	size := 1
	busy := ""
	d.MaybeScanArgs(s.t, "bytes", &size)
	d.MaybeScanArgs(s.t, "busy", &busy)
	txn := &evaluate.Txn{}
	for _, key := range keys {
		if !slices.Contains(s.keys, key) {
			s.keys = append(s.keys, key)
		}
		txn.Success = append(txn.Success, &evaluate.Put{Key: []byte("/" + key), Value: bytes.Repeat([]byte("x"), size)})
	}
	op := evaluate.Op(txn)
	if len(keys) == 1 {
		op = txn.Success[0]
	}
	k := s.c.send(m, op, callWrite)
	s.calls = append(s.calls, &scriptCall{k, "put " + strings.Join(keys, " ")})
	if m := s.member(busy); m != nil {
		k.task.run()
		// Deliver m's pending messages right after the put is evaluated. To run code at that point, queue a dummy
		// proposal behind the put. The group's loop calls Err on the dummy's context, which runs the callback below.
		g, _ := m.needs(op).Only()
		m.groups[g-mvcc.CoreGroup].Propose(canceledContext{context.Background(), func() {
			s.receive(&datadriven.TestData{}, []*member{m})
		}}, op)
	}
}

// canceledContext is a canceled context. Each call of its Err method runs a callback.
type canceledContext struct {
	context.Context
	onErr func()
}

// Err implements context.Context.
func (c canceledContext) Err() error {
	c.onErr()
	return context.Canceled
}

// change runs the script command "change", which changes the cluster's membership.
func (s *script) change(d *datadriven.TestData, m *member) {
	for _, a := range d.CmdArgs {
		kind, ok := map[string]group.ConfChange{
			"add-voter": group.AddVoter, "add-learner": group.AddLearner, "remove": group.RemoveReplica,
		}[a.Key]
		if ok {
			var id uint64
			_, err := fmt.Sscanf(a.Vals[0], "m%d", &id)
			must(err)
			s.c.change(m, memberChange{kind, id})
		}
	}
}
