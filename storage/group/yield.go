package group

import "go.etcd.io/raft/v3/raftpb"

// yieldToRaft handles ticks and raft messages during a long operation, so that a busy leader keeps its leadership. It
// changes nothing that evaluation depends on. It must not be called from within handleReady.
//
// NB: if a log write fails, yieldToRaft calls runtime.Goexit. So each unanswered request must be in exactly one of the
// places that Group.failAll checks.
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

// handleRaft handles the raft messages in box, and queues its reads.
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
