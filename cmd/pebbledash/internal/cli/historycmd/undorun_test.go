package historycmd

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/undo"
	"github.com/pebbledash/pebbledash/gateway/historypb"
)

// fixedVersions answers every read.
type fixedVersions []*historypb.Version

func (fixedVersions) hasGap(string) bool { return false }

func (all fixedVersions) versions(_ *historyReader, _ target, fn func(*historypb.Version) error) error {
	for _, v := range all {
		if err := fn(v); err != nil {
			return err
		}
	}
	return nil
}

// A repeated command with a relative time may select a moment between the accident and the first undo.
func TestRepeatedUndo(t *testing.T) {
	version := func(revision int64, value, manager string) *historypb.Version {
		return &historypb.Version{Key: []byte("/registry/configmaps/shop/c"), Revision: revision, CreateRevision: 2, Value: fmt.Appendf(nil,
			`{"apiVersion":"v1","kind":"ConfigMap","data":{"k":%q},"metadata":{"name":"c","namespace":"shop",
			"managedFields":[{"manager":%q,"time":"2026-01-02T03:04:05Z"}]}}`, value, manager)}
	}
	const byUndo = "pebbledash-history"
	for name, tc := range map[string]struct {
		at, before, after string
		isRefused         bool
	}{
		"a relative time":            {"10 minutes ago", "kubectl", byUndo, true},
		"a revision":                 {"2", "kubectl", byUndo, false},
		"an absolute time":           {"2020-01-02T03:04:05Z", "kubectl", byUndo, false},
		"no earlier undo":            {"10m", "kubectl", "kubectl", false},
		"an undo before that moment": {"10m", byUndo, byUndo, false},
	} {
		hr := &historyReader{head: &historypb.Head{From: 2, To: 3}, backups: fixedVersions{version(2, "bad", tc.before), version(3, "good", tc.after)}}
		plan := undo.NewPlan(undo.Config{Selector: labels.Everything()})
		require.NoError(t, hr.changes("/registry", namespaceTarget("/registry", "shop"), func(c *undo.Change) { plan.Add(c, undo.ByScope) }))
		require.Equal(t, 1, plan.Count(undo.Update), name)
		u := undoRun{history: hr, isRelative: isRelative(tc.at)}
		require.Equal(t, tc.isRefused, u.checkRepetition(plan) != nil, name)
	}
}
