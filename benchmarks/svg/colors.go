package svg

import "slices"

// peerColors gives each known server a fixed position and colour in all charts. A server that is not listed here is
// grey.
var peerColors = []struct{ peer, color string }{
	{"pebbledash", "#1f63b5"},
	{"pebbledash-overrides", "#6fb1e0"},
	{"etcd", "#d9730d"},
	{"etcd-overrides", "#f2b266"},
}

const otherColor = "#777777"

// ColorOf returns a server's colour.
func ColorOf(peer string) string {
	if i := Rank(peer); i < len(peerColors) {
		return peerColors[i].color
	}
	return otherColor
}

// Rank returns a server's position in the order in which charts show the servers.
func Rank(peer string) int {
	i := slices.IndexFunc(peerColors, func(p struct{ peer, color string }) bool { return p.peer == peer })
	if i < 0 {
		return len(peerColors)
	}
	return i
}
