package peer

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func FuzzPulse(f *testing.F) {
	f.Add(pulse{true, []path{{1, 2}, {1, 2, 3}}}.encode())
	f.Add(pulse{}.encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if p, err := decodePulse(1, b); err == nil {
			require.Equal(t, b, p.encode())
		}
	})
}

// Member 2 accepts from member 1 only paths that lead from 1 to 2, and that cannot make a message circle.
func TestInvalidPaths(t *testing.T) {
	tr := &Transport{cfg: Config{MemberID: 2}}
	for _, p := range []path{{}, {2}, {2, 1}, {1, 3}, {1, 3, 2}, {0, 1, 2}, {1, 2, 1}, {1, 2, 3, 4, 5, 6, 7, 8, 9}} {
		_, err := tr.unwrap(1, p.wrap(nil))
		require.ErrorIs(t, err, ErrProtocol, p)
	}
	_, err := tr.unwrap(1, path{1, 2}.wrap(nil)[:16])
	require.ErrorIs(t, err, ErrProtocol)
}
