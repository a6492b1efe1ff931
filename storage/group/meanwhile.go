package group

import "go.etcd.io/raft/v3/raftpb"

// meanwhile handles ticks and raft messages during a long operation on the loop, so that a leader keeps its leadership.
// It changes nothing that evaluation depends on.
//
// The evaluator and Group.cut call it. It must not be called from within handleReady.
func (g *Group) meanwhile() {
	g.counts.worked.Add(1)
	select {
	case <-g.ticks:
		g.tick()
	default:
	}
	g.inbox.takeRaft(&g.meanwhileBox)
	g.handleRaft(&g.meanwhileBox)
	g.meanwhileBox.reset()
	g.handleReady()
}

// handleRaft processes the raft messages and reads in box.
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
