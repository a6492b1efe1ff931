package admission

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"text/tabwriter"
)

// Handler serves a plain-text debug page with the limits, busy queues, waiting flows and estimated list sizes.
func (l *Limiter) Handler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet && r.Method != http.MethodHead {
			w.Header().Set("Allow", http.MethodGet)
			http.Error(w, "Method Not Allowed", http.StatusMethodNotAllowed)
			return
		}
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		w.Header().Set("X-Content-Type-Options", "nosniff")
		l.dump(w)
	})
}

func (l *Limiter) dump(to io.Writer) {
	w := tabwriter.NewWriter(to, 0, 0, 2, ' ', 0)
	gates := l.allGates()
	fmt.Fprint(w, "PriorityLevel\tSeats\tUsed\tWaiting\tWaitingBytes\tRejected\tCancelled\n")
	for _, g := range gates {
		state := g.state.Load()
		fmt.Fprintf(w, "%s\t%d\t%d\t%d\t%d\t%d\t%d\n", g.name, g.limit, seatsIn(state), waitingIn(state),
			g.waitingBytes.Load(), g.rejected.Load(), g.cancelled.Load())
	}
	fmt.Fprint(w, "\nPriorityLevel\tQueue\tWaiting\tExecuting\tSeats\tVirtualStart\n")
	flows := make([]map[flow]int, len(gates))
	for i, g := range gates {
		flows[i] = g.dump(w)
	}
	fmt.Fprint(w, "\nPriorityLevel\tResource\tClient\tWaiting\n")
	for i, g := range gates {
		for _, f := range slices.SortedFunc(maps.Keys(flows[i]), flow.compare) {
			fmt.Fprintf(w, "%s\t%s\t%s\t%d\n", g.name, labelOf(f.resource), f.client, flows[i][f])
		}
	}
	fmt.Fprint(w, "\nPriorityLevel\tResource\tExecuting\tSeats\tWaiting\tDispatched\tRejected\n")
	for _, r := range l.allResources() {
		for c := range r.counts {
			n := &r.counts[c]
			if numRejected := n.totalRejected(); n.dispatched.Load()+n.waiting.Load()+numRejected > 0 {
				fmt.Fprintf(w, "%s\t%s\t%d\t%d\t%d\t%d\t%d\n", Class(c), labelOf(r.name),
					n.executing.Load(), n.seats.Load(), n.waiting.Load(), n.dispatched.Load(), numRejected)
			}
		}
	}
	fmt.Fprint(w, "\nResource\tKeys\tBytesOfOne\tKeysInPart\tBytesOfOneInPart\n")
	for _, r := range l.allResources() {
		if r.wholeEstimate.keys.Load()+r.partialEstimate.keys.Load() > 0 {
			fmt.Fprintf(w, "%s\t%d\t%d\t%d\t%d\n", labelOf(r.name),
				r.wholeEstimate.keys.Load(), r.wholeEstimate.bytes.Load(), r.partialEstimate.keys.Load(), r.partialEstimate.bytes.Load())
		}
	}
	_ = w.Flush() // An error only means that the client has disconnected.
}

// dump writes the busy queues, and returns the number of waiting requests in each flow.
func (g *gate) dump(w io.Writer) map[flow]int {
	g.mu.Lock()
	defer g.mu.Unlock()
	flows := map[flow]int{}
	for i := range g.fair.all {
		q := &g.fair.all[i]
		if q.length > 0 || q.executing > 0 {
			fmt.Fprintf(w, "%s\t%d\t%d\t%d\t%d\t%s\n", g.name, i, q.length, q.executing, q.seats, q.start)
		}
		for queued := q.first; queued != nil; queued = queued.next {
			a := &queued.ticket.arrival
			flows[flow{a.resource, nameOf(a.client)}]++
		}
	}
	return flows
}
