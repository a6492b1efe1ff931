package group

import "go.etcd.io/raft/v3/raftpb"

// meanwhile does what raft can not wait for while the loop is busy with something long:
// it ticks, takes messages and answers them, so that a leader stays one. What
// evaluation stands on does not change by it. It is called by evaluation and by cut,
// never within handleReady.
func (g *Group) meanwhile() {
	g.counts.worked.Add(1)
	select {
	case <-g.ticks:
		g.tick()
	default:
	}
	g.inbox.takeRaft(&g.between)
	g.handleRaft(&g.between)
	g.between.reset()
	g.handleReady()
}

// handleRaft takes in what has arrived for raft.
func (g *Group) handleRaft(box *inputs) {
	for _, m := range box.steps {
		switch m.GetType() {
		case raftpb.MsgStorageAppend:
			g.written(m)
		default:
			g.step(m)
		}
	}
	g.reads.waiting = append(g.reads.waiting, box.reads...)
}
