//go:build linux

package crowds

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// String returns the draw in words, on several lines.
func (d *draw) String() string {
	var text strings.Builder
	fmt.Fprintf(&text, "seed %d: %v, %d x %d MiB, %s, ", d.seed, d.length, len(d.members), d.memoryMiB, either(d.isTLS, "TLS", "no TLS"))
	fmt.Fprintf(&text, "%s, ", either(d.compactionInterval > 0, fmt.Sprint("a compaction every ", d.compactionInterval), "no compactions"))
	fmt.Fprintf(&text, "a Secret of %d KB\n", d.secretBytes/1000)
	fmt.Fprintf(&text, "  flags: %s\n", cmp.Or(strings.Join(d.flags, " "), "none"))
	if d.store.Scale > 0 {
		fmt.Fprintf(&text, "  the rows' store has scale %d\n", d.store.Scale)
	}
	for i, m := range d.members {
		fmt.Fprintf(&text, "  %s%s: %s\n", server.MemberName(i), either(i == 0, " (leader)", ""), m)
	}
	for i, c := range d.crowds {
		fmt.Fprintf(&text, "  %s: %s\n", crowdName(i), c)
	}
	for _, e := range d.leftOut {
		fmt.Fprintf(&text, "  drawn again to leave out %q: %s\n", e.name, e.reason)
	}
	return strings.TrimSuffix(text.String(), "\n")
}

func either(condition bool, yes, no string) string {
	if condition {
		return yes
	}
	return no
}

func crowdName(index int) string { return fmt.Sprint("crowd-", index+1) }

func (m memberDisks) String() string {
	if m.log == nil {
		return fmt.Sprint("one disk ", m.data)
	}
	return fmt.Sprintf("data disk %s; log disk %s", m.data, m.log)
}

func (p diskPlan) String() string {
	text := either(p.megabytesPerSecond == 0, "quick", fmt.Sprint(p.megabytesPerSecond, " MB/s"))
	if p.hangDuration > 0 {
		text += fmt.Sprintf(", hung from %v to %v", p.hangFrom, p.hangFrom+p.hangDuration)
	}
	return text
}

func (c crowd) String() string {
	var names []string
	for _, i := range c.members {
		names = append(names, server.MemberName(i))
	}
	values := fmt.Sprintf("%d KB in %s", c.valueBytes/1000, c.prefix)
	var task string
	switch c.kind {
	case writers:
		task = fmt.Sprintf("send %s of %s", either(c.isTxn, "transactions", "puts"), values)
	case watchers:
		task = fmt.Sprintf("resume %s previous values behind %d changes of %s, %s", either(c.prevKV, "with", "without"), c.storedValues, values, c.pace)
	case listers:
		task = fmt.Sprintf("%s %d objects of %s, %s", either(c.isStreamed, "stream", "list"), c.storedValues, values, c.pace)
	case snapshots:
		task = string(c.pace)
	case callers:
		task = fmt.Sprintf("send %q", c.row.Name)
	}
	return fmt.Sprintf("from %v, %d %s at %s (%s, %d on a connection) %s, and try again after %v",
		c.arrival, c.clients, c.kind, strings.Join(names, "+"), c.protocol(), c.clientsPerConnection, task, c.patience)
}

func (c crowd) protocol() string {
	if c.row != nil && c.row.Page != "" {
		return "HTTP"
	}
	return either(c.isJSON, "JSON", "gRPC")
}
