package mishaps

import (
	"testing"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// The members are upgraded in turn, and then downgraded. Each loses its files as it changes, and another after that.
func TestUpgradeInContainers(t *testing.T) {
	t.Parallel()
	program := server.PebbledashOnly(t)
	if !hasRealDisks() {
		t.Skip("needs root: the older release cannot tell a wiped tmpfs from a new one")
	}
	old := &server.Binary{Path: server.PreviousRelease(t)}
	for _, l := range []layout{
		{size: 3, data: onDisk, log: onDisk, level: atDataDir, root: overlayMount, laterState: "new"},
		{size: 3, data: onFolder, log: inData, level: atParent, root: overlayMount, laterState: "existing"},
		{size: 3, data: onDisk, log: belowData, level: atDataDir, root: overlayMount, laterState: "new"},
	} {
		t.Run(string(l.log), func(t *testing.T) {
			t.Parallel()
			f := newFleet(t, old, l, 1)
			for _, to := range []*server.Binary{program, old} {
				for i, p := range f.pods {
					// The second member changes with its files, which the other program has written.
					f.halt(f.stop, p)
					p.program = to.Path
					if i != 1 {
						f.wipe(p)
					}
					f.awaitWhole("a change of the program")
					other := f.pods[(i+1)%f.size]
					f.replace(other, other.volumes, f.kill)
					f.halt(f.kill, p)
					f.wipe(p)
					f.awaitWhole("a wipe")
				}
			}
		})
	}
}

// wipe empties the directories of a stopped member.
func (f *fleet) wipe(p *pod) {
	f.empty(f.hostDirs(p)...)
	p.hasLostFiles = true
}
