package workload

import (
	"fmt"
	"strings"
)

// Shape is a number of clients, and the number of connections that they share.
type Shape struct {
	Conns, Clients int
	// Leader is set if all connections go to the leader. Otherwise they are assigned round-robin, starting with the
	// followers.
	Leader bool
}

const leaderSuffix = "@leader"

func (s Shape) String() string {
	text := fmt.Sprintf("%d/%d", s.Conns, s.Clients)
	if s.Leader {
		text += leaderSuffix
	}
	return text
}

// ParseShapes parses a list such as "1/1,8/64@leader". Here "8/64" means 8 connections shared by 64 clients, and
// "@leader" means that they connect only to the leader.
func ParseShapes(text string) ([]Shape, error) {
	var shapes []Shape
	for one := range strings.SplitSeq(text, ",") {
		var s Shape
		counts, leader := strings.CutSuffix(one, leaderSuffix)
		s.Leader = leader
		if n, err := fmt.Sscanf(counts, "%d/%d", &s.Conns, &s.Clients); n != 2 || err != nil || s.String() != one ||
			s.Conns < 1 || s.Clients < s.Conns {
			return nil, fmt.Errorf("invalid counts %q: want conns/clients, with at least one connection and at least as "+
				"many clients as connections", one)
		}
		shapes = append(shapes, s)
	}
	return shapes, nil
}
