package operators

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
)

// fakeGroups is a fake source of raft groups. It maps each group's name to its term.
type fakeGroups map[string]int64

func (l fakeGroups) load(context.Context) ([]object, error) {
	var all []object
	for name, term := range l {
		g := &v1alpha1.RaftGroup{}
		g.Name = name
		g.Status.Term = term
		all = append(all, g)
	}
	return all, nil
}

func names(events []watch.Event) (all []string) {
	for _, e := range events {
		o, _ := e.Object.(object)
		all = append(all, fmt.Sprintf("%s %s", e.Type, o.GetName()))
	}
	return all
}

// A caller that polls a collection receives each change exactly once, and in order.
func TestCollection(t *testing.T) {
	ctx := t.Context()
	there := fakeGroups{"a": 1, "b": 1}
	c := newCollection(100, there.load)
	all, first, err := c.list(ctx)
	require.NoError(t, err)
	require.Len(t, all, 2)
	require.Greater(t, first, uint64(100))
	events, same, err := c.since(ctx, first)
	require.NoError(t, err)
	require.Empty(t, events)
	require.Equal(t, first, same)

	there["b"] = 2
	_, second, err := c.list(ctx)
	require.NoError(t, err)
	delete(there, "a")
	events, third, err := c.since(ctx, first)
	require.NoError(t, err)
	require.Equal(t, []string{"MODIFIED b", "DELETED a"}, names(events))
	events, _, err = c.since(ctx, second)
	require.NoError(t, err)
	require.Equal(t, []string{"DELETED a"}, names(events))
	events, _, err = c.since(ctx, third)
	require.NoError(t, err)
	require.Empty(t, events)
}

// A watcher must list again if it has missed too many changes, or if its resource version comes from another member.
func TestExpired(t *testing.T) {
	ctx := t.Context()
	there := fakeGroups{"a": 1}
	c := newCollection(100, there.load)
	_, first, err := c.list(ctx)
	require.NoError(t, err)
	for i := range maxDeletedObjects + 1 {
		name := fmt.Sprint(i)
		there[name] = 1
		_, _, err = c.list(ctx)
		require.NoError(t, err)
		delete(there, name)
		_, _, err = c.list(ctx)
		require.NoError(t, err)
	}
	for _, version := range []uint64{1, 99, first, 1 << 40} {
		_, _, err = c.since(ctx, version)
		require.True(t, apierrors.IsResourceExpired(err), "%d: %v", version, err)
	}
}
