package group

import (
	"cmp"
	"slices"
)

// When more requests wait than fit into an entry, the control planes take equal shares of the entries' bytes, and so do
// the resources of each control plane. The requests of one resource keep their order.
//
// This is self-clocked fair queueing (Golestani, INFOCOM 1994): a request gets the virtual time at which it would finish
// if all flows were served at once, and the earliest one goes first. It is applied twice: among the resources of each
// control plane, and then among the control planes.

// A Flow identifies a resource of a control plane, by hashes. The zero value is the flow of all other requests.
type Flow struct{ Plane, Resource uint32 }

// requestCost is the cost of a request beside its size, in bytes.
const requestCost = 256

// fairTimes holds virtual times, in bytes. They are 0 for a request that was not sorted yet.
type fairTimes struct{ inPlane, inGroup int64 }

// planeOrder is the state of a control plane that has waiting requests.
type planeOrder struct {
	// served holds the times of the plane's last evaluated request.
	served fairTimes
	// queuedCost is scratch space.
	queuedCost int64
}

// fairOrder sorts a group's queue. Only the group's loop uses it.
type fairOrder struct {
	// virtualTime is the latest fairTimes.inGroup of an evaluated request.
	virtualTime int64
	// These maps are scratch space.
	lastTimes map[Flow]int64
	planes    map[uint32]*planeOrder
}

// sort moves the new requests, which are at the end of the queue, to their places.
func (o *fairOrder) sort(queue []*Proposal) {
	if queue[len(queue)-1].plane != nil || !slices.ContainsFunc(queue, func(p *Proposal) bool { return p.Flow != queue[0].Flow }) {
		return
	}
	if o.planes == nil {
		o.lastTimes = map[Flow]int64{}
		o.planes = map[uint32]*planeOrder{}
	}
	clear(o.lastTimes)
	clear(o.planes)
	for _, p := range queue {
		if p.plane == nil {
			if p.plane = o.planes[p.Flow.Plane]; p.plane == nil {
				p.plane = &planeOrder{served: fairTimes{inGroup: o.virtualTime}}
			}
			p.times.inPlane = max(o.lastTimes[p.Flow], p.plane.served.inPlane) + int64(p.size+requestCost)
		}
		o.planes[p.Flow.Plane] = p.plane
		o.lastTimes[p.Flow] = p.times.inPlane
		p.plane.queuedCost = 0
	}
	slices.SortStableFunc(queue, func(a, b *Proposal) int { return cmp.Compare(a.times.inPlane, b.times.inPlane) })
	for _, p := range queue {
		p.plane.queuedCost += int64(p.size + requestCost)
		p.times.inGroup = p.plane.served.inGroup + p.plane.queuedCost
	}
	if len(o.planes) > 1 {
		slices.SortStableFunc(queue, func(a, b *Proposal) int { return cmp.Compare(a.times.inGroup, b.times.inGroup) })
	}
}

// advance is called for each request that is evaluated.
func (o *fairOrder) advance(p *Proposal) {
	if p.plane != nil {
		p.plane.served = p.times
		o.virtualTime = max(o.virtualTime, p.times.inGroup)
	}
}
