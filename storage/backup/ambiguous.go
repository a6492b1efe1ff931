package backup

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// maxCountedBytes is the largest restore that [AmbiguousError.CountKeys] runs. A larger line is evidently not empty.
const maxCountedBytes = 32 << 20

// AmbiguousError means that several lines might hold the requested moment. Its text describes each of them.
type AmbiguousError struct {
	Lines []*Line

	cause string
	// numKeys holds the number of keys at the end of each line that was counted.
	numKeys map[*Line]int
}

func ambiguous(cause string, lines []*Line) error {
	return &AmbiguousError{Lines: lines, cause: cause, numKeys: map[*Line]int{}}
}

func (e *AmbiguousError) Error() string {
	var text strings.Builder
	for _, l := range e.Lines {
		began, _ := l.Period()
		end := l.end()
		holds := bytesize.Etcd(end.plan.Bytes())
		if n, ok := e.numKeys[l]; ok {
			holds = fmt.Sprintf("%d keys in %s", n, holds)
		}
		fmt.Fprintf(&text, "\n  --line=%s  %s, from %s to %v; cluster %s, member %s",
			l.Name, holds, began.UTC().Format(time.RFC3339), end.Point, l.ClusterID(), l.Backups[len(l.Backups)-1].Member)
		if first := l.firstRevision(); first == mvcc.FirstRevision {
			text.WriteString(", founded empty")
		} else if first > 0 {
			fmt.Fprintf(&text, ", restored or converted at revision %d", first)
		}
	}
	return fmt.Sprintf("the moment is ambiguous: %s; choose one with --line:%s", e.cause, &text)
}

// CountKeys restores the ends of the small lines, and adds their numbers of keys to the error's text. It skips a line
// that it cannot restore.
func (e *AmbiguousError) CountKeys(ctx context.Context, r *Repository, s Scratch) {
	for _, l := range e.Lines {
		p := l.end().plan
		if p.Bytes() > maxCountedBytes {
			continue
		}
		n := 0
		err := r.WithRestored(ctx, p, s, func(restored *Restored) error {
			return restored.Keys(ctx, mvcc.Span{}, func([]byte) bool { return true }, func(*mvcc.Version) error {
				n++
				return nil
			})
		})
		if err == nil {
			e.numKeys[l] = n
		}
	}
}
