package backups

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

func fileKey(f backup.File) string {
	if strings.HasPrefix(f.Name, "increment-") {
		return "r/files/increments/" + f.Name + "_" + f.Generation
	}
	return fmt.Sprintf("r/files/%.2s/%s_%s", f.SHA, f.SHA, f.Generation)
}

func segmentKey(s backup.Segment) string {
	return fmt.Sprintf("r/changes/%s/%019d-%d-%d", s.Line, s.To, s.Time.UnixMilli(), s.After)
}

func (w *world) clusterOf(id string) *cluster {
	return w.clusters[slices.IndexFunc(w.clusters, func(c *cluster) bool { return c.id == id })]
}

// restore carries out a plan. If that succeeds, the keys must be those of the plan's cluster and revision.
func (w *world) restore(r *backup.Repository, p *backup.Plan) error {
	ctx := w.t.Context()
	got := map[string]string{}
	err := r.WithRestored(ctx, p, backup.Scratch{FS: engine.NewMem(), Dir: "s", Progress: func(int64) {}}, func(s *backup.Restored) error {
		return s.Keys(ctx, mvcc.Span{}, func([]byte) bool { return true }, func(v *mvcc.Version) error {
			got[string(v.Key)] = string(v.Value)
			return nil
		})
	})
	if err == nil {
		require.Equal(w.t, w.clusterOf(p.Backup.ClusterID).keys[p.Revision], got)
	}
	return err
}

// checkMoments tries to restore every revision from every line.
func (w *world) checkMoments() {
	t := w.t
	r, c := w.open("r", w.allKeys)
	for _, l := range c.Lines {
		reachable := w.reachable(c, l)
		for rev := range maps.Keys(w.clusterOf(l.ClusterID()).keys) {
			next, isReachable := slices.BinarySearch(reachable, rev)
			p, err := c.At(t.Context(), l.Name, backup.Point{Revision: rev})
			if err != nil {
				require.False(t, isReachable, "revision %d: %v", rev, err)
				require.ErrorContains(t, err, "does not cover")
				continue
			}
			err = c.Try(t.Context(), p, func(tried *backup.Plan) error {
				p = tried
				return w.restore(r, p)
			})
			require.Equal(t, isReachable, err == nil, "revision %d of line %s: %v", rev, l.Name, err)
			require.Equal(t, rev, p.Revision)
			switch {
			case err != nil:
				w.seen["refused"]++
				require.Regexp(t, `r/(files|changes)/.*(missing|damaged|archived)`, err)
				for _, nearest := range reachable[max(next-1, 0):min(next+1, len(reachable))] {
					require.Regexp(t, fmt.Sprintf(`--at=%d\b`, nearest), err)
				}
			case slices.ContainsFunc(p.Segments, func(s backup.Segment) bool { return !slices.Contains(l.Segments, s) }):
				w.seen["increment after segments"]++
			case len(p.Avoided) > 0:
				w.seen["detour"]++
			default:
				w.seen["direct"]++
			}
		}
	}
}

// reachable returns the revisions of l for which intact data exists, in order. It does not use the planner.
func (w *world) reachable(c *backup.Catalog, l *backup.Line) (revisions []int64) {
	hasCopy := map[backup.Sum]bool{}
	ends := map[string]int64{}
	for _, m := range c.Backups {
		for _, f := range slices.Concat(m.Files, m.Increments) {
			hasCopy[f.SHA] = hasCopy[f.SHA] || w.isIntact(fileKey(f))
		}
	}
	_, everything := w.open("shadow/r", w.allKeys)
	for _, m := range everything.Backups {
		if n := len(m.Increments); n > 0 {
			ends[m.Increments[n-1].Name] = m.Revision
		}
	}
	isRestorable := func(m *backup.Manifest) bool {
		n := len(m.Increments)
		start := m.Checkpoint().Mark.Revision
		if n > 1 {
			start = ends[m.Increments[n-2].Name]
		}
		return (n > 0 && hasCopy[m.Increments[n-1].SHA] && slices.Contains(revisions, start)) ||
			!slices.ContainsFunc(slices.Concat(m.Files, m.Increments), func(f backup.File) bool { return !hasCopy[f.SHA] })
	}
	for rev := range w.clusterOf(l.ClusterID()).revision + 1 {
		inSegment := slices.ContainsFunc(l.Segments, func(s backup.Segment) bool { return s.After < rev && rev <= s.To && w.isIntact(segmentKey(s)) })
		if (inSegment && slices.Contains(revisions, rev-1)) ||
			slices.ContainsFunc(l.Backups, func(m *backup.Manifest) bool { return m.Revision == rev && isRestorable(m) }) {
			revisions = append(revisions, rev)
		}
	}
	return revisions
}
