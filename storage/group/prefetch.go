package group

import "sync"

// maxPrefetches limits a group's concurrent reads for waiting requests.
const maxPrefetches = 32

// prefetches tracks the goroutines that read keys into the block cache for waiting requests.
type prefetches struct {
	running sync.WaitGroup
	slots   chan struct{}
}

// enqueue queues requests for evaluation. While lookups of keys have to wait for the disk, a request first looks up its
// key on a goroutine of its own. The loop would read for one request at a time, and hold up all others.
func (g *Group) enqueue(ps []*Proposal) {
	if len(ps) == 0 || g.cfg.HasSlowLookups == nil || !g.cfg.HasSlowLookups() {
		g.queue = append(g.queue, ps...)
		return
	}
	for _, p := range ps {
		if key := g.eval.UncachedKey(p.Op); key != nil && !p.isPrefetched {
			g.prefetches.running.Go(func() { g.prefetch(p, key) })
		} else {
			g.queue = append(g.queue, p)
		}
	}
}

// prefetch looks up a key, and then returns p to the inbox. Meanwhile p counts as queued.
func (g *Group) prefetch(p *Proposal, key []byte) {
	select {
	case g.prefetches.slots <- struct{}{}:
		_, _, _ = g.cfg.Store.Head(key) // The evaluation reports an error.
		<-g.prefetches.slots
	case <-g.stop:
	case <-p.ctx.Done():
	}
	p.isPrefetched = true
	err := g.inbox.enqueue(false, func(box *inputs) error {
		box.proposals = append(box.proposals, p)
		return nil
	})
	if err != nil {
		p.fail(err)
	}
}
