package watchcache

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A stream gets only the revisions that its owner can hold, and keeps its turn until it knows which.
func TestChunksAreCountedDuringTheTurn(t *testing.T) {
	const eventBytes = eventOverhead + 2
	r := newRig(t, Config{})
	r.put("a=1", "a=2 b=2", "a=4")
	r.hub.Restored(r.store.Revision())
	r.pass()
	s := r.hub.NewStream()
	defer s.Close()
	maxBytes := 2 * eventBytes
	s.CountChunks(func(bytes int) bool {
		require.Len(t, r.hub.reads, 1)
		return bytes <= maxBytes
	})
	_, _, err := s.Add(Watch{Key: []byte("a"), End: []byte("z"), Start: 2, Previous: true, Owner: "a"})
	require.NoError(t, err)
	var d Delivery
	next := func() {
		status, err := s.Next(t.Context(), &d)
		require.NoError(t, err)
		require.Equal(t, Ready, status)
		require.Empty(t, r.hub.reads)
	}
	next()
	require.Equal(t, "a@2: 2:a=1", r.render(&d))
	require.EqualValues(t, 1, r.store.events.Load(), "the next event must not be read")
	maxBytes = eventBytes
	next()
	require.Equal(t, 2*eventBytes, d.MissingBytes)
	require.EqualValues(t, 1, r.store.events.Load())
	maxBytes = 2 * eventBytes
	next()
	require.Empty(t, d.Events)
	require.Equal(t, 3*eventBytes, d.MissingBytes, "one of the two events has a previous value")
	for _, e := range s.events {
		require.Nil(t, e)
	}
	maxBytes = 6 * eventBytes
	require.Equal(t, []string{"a@4: 3:a=2(1) 3:b=2 4:a=4(2)"}, r.drain(s))
	require.EqualValues(t, 4, r.hub.sent.Load())
}

func TestFailedReadEndsTheTurn(t *testing.T) {
	r := newRig(t, Config{})
	r.put("a=1")
	r.hub.Restored(r.store.Revision())
	r.pass()
	r.store.readErr = errFakeCompacted
	s := r.hub.NewStream()
	defer s.Close()
	r.add(s, "a", "", 2)
	require.Contains(t, r.drain(s)[0], "cannot read the changes")
	require.Empty(t, r.hub.reads)
}
