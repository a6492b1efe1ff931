package group

import "go.etcd.io/raft/v3/raftpb"

// yieldToRaft handles ticks and raft messages while the loop is busy with a long operation, so that a leader
// does not lose its leadership. It changes nothing that evaluation depends on.
//
// NB: if a write to the log fails, yieldToRaft does not return, and the loop ends. So at every call, each
// unanswered request must be in exactly one of the places that Group.failAll searches.
//
// The evaluator and Group.cut call yieldToRaft. It must not be called from within handleReady.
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
