package group

import "go.etcd.io/raft/v3/raftpb"

// yieldToRaft handles ticks and raft messages during a long operation, such as evaluating or splitting a large request.
// This keeps a busy leader from losing its leadership. yieldToRaft changes nothing that evaluation depends on. It must
// not be called from within handleReady.
//
// NB: if a log write fails, yieldToRaft ends the loop's goroutine with runtime.Goexit. So the caller must leave each
// unanswered request in exactly one of the places that Group.failAll checks, such as g.queue or g.cutting.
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
