package convert

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/etcddir"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// A vote is a letter for the keys and a digit for the logins. "?" has not voted, and "!" cannot.
func TestTally(t *testing.T) {
	for votes, want := range map[string]string{
		"a1": "0 true", "a1 a1 ?": "0 true", "? a1 a1": "0 false", "b1 a1 ?": "2 false", "b1 a1 a1": "1 true", "! a1 a1": "1 true",
		"a2 a1 a1": "1 true", "a1 a2 a3": "0 true", "b1 b1 a1 a1 a1": "2 true",
		"a1 b1": "no majority", "a1 b1 c1": "no majority", "a1 ! !": "no majority", "!": "unreadable",
	} {
		var ranked []answer
		for i, text := range strings.Fields(votes) {
			v := vote{At: new(etcddir.Position)}
			switch text {
			case "?":
				v.At = nil
			case "!":
				v.Failure = "unreadable"
			default:
				v.Content = snapshot.Content{Keys: uint64(text[0]), Logins: uint64(text[1])}
			}
			ranked = append(ranked, answer{status: status{MemberID: uint64(i), Vote: v}})
		}
		if next, isElected, err := tally(ranked); err != nil {
			require.ErrorContains(t, err, want, votes)
		} else {
			require.Equal(t, want, fmt.Sprint(next.MemberID, isElected), votes)
		}
	}
}
