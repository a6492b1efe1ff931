package group

import "go.etcd.io/raft/v3/raftpb"

// yieldToRaft handles ticks and raft messages while the loop is busy with a long operation, so that a leader does not
// lose its leadership. It changes nothing that evaluation depends on. The evaluator and Group.cut call it. It must not
// be called from within handleReady.
//
// NB: if a write to the log fails, the loop's goroutine exits inside yieldToRaft, and Group.failAll fails the
// unanswered requests. So the caller must leave each such request in exactly one of the places that failAll searches.
func (g *Group) yieldToRaft() {
	g.counts.worked.Add(1)
	select {
	case <-g.ticks:
		g.tick()
	default:
	}
	g.inbox.takeRaft(&g.yieldBox)
	g.handleRaft(&g.yieldBox)
	g.yieldBox.reset()
	g.handleReady()
}

// handleRaft processes the raft messages in box, and adds box's read requests to g.reads.waiting.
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
