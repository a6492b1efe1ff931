package historyclient

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/objects"
)

func TestActions(t *testing.T) {
	var all []*Record
	for i, line := range []string{
		"bob deleted pods/shop/early", "alice marks namespaces/shop", "ctl marks pods/shop/p", "bob deleted pods/other/p",
		"bob deleted pods/shop/p", "ctl deleted namespaces/shop", "bob deleted pods/shop/late",
	} {
		words := strings.Fields(line)
		r := &Record{Revision: int64(10 + i), Key: "/k/" + words[2], ChangeType: words[1], Authors: []*historypb.Author{{User: words[0]}}}
		if words[1] == "marks" {
			r.ChangeType = Changed
			r.Changes = []objects.Change{{Path: "metadata.deletionTimestamp"}}
		}
		all = append(all, r)
	}
	actions := Actions("/k", all)
	require.Equal(t, []*Action{{Request: all[1], Deleted: []string{"/k/pods/shop/p"}, IsFinished: true, UndoArgs: []string{"-n", "shop", "--at=10"}}}, actions)
	require.Len(t, FilterBy("alice", slices.Clone(all)), 4)
	for user, want := range map[string][]*Record{"": {all[0], all[1], all[3], all[6]}, "alice": {all[1]}, "bob": {all[0], all[3], all[4], all[6]}} {
		_, rows := Fold(FilterBy(user, slices.Clone(all)), actions)
		require.Equal(t, want, rows, user)
	}
}
