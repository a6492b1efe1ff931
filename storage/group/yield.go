package group

import "go.etcd.io/raft/v3/raftpb"

// yieldToRaft handles ticks and raft messages during a long operation, so that a busy leader keeps its leadership. It
// is safe to call in the middle of an evaluation, but must not be called from within handleReady.
//
// NB: if a log write fails, yieldToRaft never returns, and Group.failAll fails the pending requests. So the caller must
// first put each pending request in exactly one of the lists that failAll reads, such as g.queue.
func (g *Group) yieldToRaft() {
	g.counts.workDone.Add(1)
	g.tickIfDue()
	g.inbox.takeRaft(&g.yieldBox)
	g.handleRaft(&g.yieldBox)
	g.yieldBox.reset()
	g.handleReady()
}

// handleRaft handles the raft messages in box. It also queues box.reads for the next confirmation of leadership.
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
