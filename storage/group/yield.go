package group

import "go.etcd.io/raft/v3/raftpb"

// yieldToRaft handles ticks and raft messages while the loop is busy with a long operation, so that a leader does not
// lose its leadership. It changes nothing that evaluation depends on. Its callers are the evaluator and Group.cut.
// yieldToRaft must not be called from within handleReady.
//
// NB: yieldToRaft does not return if a write to the log fails. The loop then ends, and Group.failAll fails all
// unanswered requests. So before each call, every unanswered request must be in exactly one of the places that failAll
// visits, such as g.queue or g.cutting.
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

// handleRaft processes the inputs that were taken from the group's inbox. It handles the raft messages, and adds the
// reads to g.reads.waiting.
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
