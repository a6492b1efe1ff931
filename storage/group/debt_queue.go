package group

import "time"

// moveAffordableFirst moves the requests for which the debt and the allowance leave room to the front of the queue, and returns their
// number. The requests of each flow keep their order.
func (g *Group) moveAffordableFirst(now time.Time) int {
	roomOf := g.cfg.Pacer.roomOfFlows(g, now)
	if roomOf == nil {
		return len(g.queue)
	}
	rooms := map[Flow]int64{}
	hasRoom := false
	const never = time.Hour
	leastWait := never
	for i, p := range g.queue {
		if i > 0 && p.Flow == g.queue[i-1].Flow {
			continue
		}
		if _, ok := rooms[p.Flow]; !ok {
			bytes, wait := roomOf(p)
			rooms[p.Flow] = bytes
			hasRoom = hasRoom || bytes > 0
			if wait > 0 {
				leastWait = min(leastWait, wait)
			}
		}
	}
	if leastWait < never {
		g.allowanceTimer.Reset(leastWait)
	}
	if !hasRoom {
		return 0
	}
	g.fair.sort(g.queue)
	var others []*Proposal
	var bytes int64
	n := 0
	for _, p := range g.queue {
		if bytes >= rooms[p.Flow] {
			others = append(others, p)
			continue
		}
		bytes += int64(p.size)
		g.queue[n] = p
		n++
	}
	copy(g.queue[n:], others)
	return n
}
