package objects_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/gateway/objects"
)

// The field managers and the losses of an object are needed for each version in a list.
func TestFieldsCostNoAllocations(t *testing.T) {
	allocations := func(containers int) float64 {
		var items, fields []string
		for i := range containers {
			items = append(items, fmt.Sprintf(`{"name":"c%d","image":"i"}`, i))
			fields = append(fields, fmt.Sprintf(`"f:%d":{}`, i))
		}
		value := stored(t, fmt.Sprintf(`{"apiVersion":"v1","kind":"Pod","metadata":{"managedFields":[{"manager":"a","fieldsV1":{%s}}]},
			"spec":{"containers":[%s]}}`, strings.Join(fields, ","), strings.Join(items, ",")))
		obj, err := objects.Decode(value)
		require.NoError(t, err)
		require.Len(t, objects.Managers(nil, obj), 1)
		return testing.AllocsPerRun(10, func() {
			objects.Managers(nil, obj)
			objects.Losses(value)
		})
	}
	require.Less(t, allocations(100), allocations(1)+10)
}

func TestManagers(t *testing.T) {
	const (
		image    = `{"f:spec":{"f:template":{"f:spec":{"f:containers":{"k:{\"name\":\"a\"}":{".":{},"f:image":{}}}}}}}`
		replicas = `{"f:spec":{"f:replicas":{}}}`
		scale    = `{"manager":"kubectl","operation":"Update","subresource":"scale","fieldsV1":` + replicas + `}`
	)
	entry := func(manager string, minute int, fields string) string {
		return fmt.Sprintf(`{"manager":%q,"operation":"Update","time":"2026-01-01T00:%02d:00Z","fieldsV1":%s}`, manager, minute, fields)
	}
	deployment := func(replicas, tag int, entries ...string) string {
		return fmt.Sprintf(`{"apiVersion":"apps/v1","kind":"Deployment","metadata":{"creationTimestamp":"2026-01-01T00:10:00Z","managedFields":[%s]},
			"spec":{"replicas":%d,"template":{"spec":{"containers":[{"name":"a","image":"a:%d"}]}}}}`, strings.Join(entries, ","), replicas, tag)
	}
	pod := func(node, message string) string {
		return fmt.Sprintf(`{"apiVersion":"v1","kind":"Pod","metadata":{"managedFields":[%s]},"spec":{"nodeName":%q},"status":{"message":%q}}`,
			entry("scheduler", 10, `{"f:status":{"f:message":{}}}`), node, message)
	}
	create := entry("create", 10, image)
	edit := entry("edit", 10, replicas)
	for _, c := range []struct{ name, before, after, want string }{
		{"created", "", deployment(1, 1, create), "[create]"},
		{"created from a copy", "", deployment(1, 1, entry("old", 1, image), scale, edit), "[edit]"},
		{"first scale", deployment(1, 1, create), deployment(2, 1, create, scale), "[kubectl(scale)]"},
		{"second scale", deployment(2, 1, create, scale), deployment(3, 1, create, scale), "[kubectl(scale)]"},
		{"scale to 0", deployment(2, 1, create, scale), deployment(0, 1, create), "[]"},
		{"later write", deployment(1, 1, create, edit), deployment(2, 1, create, entry("edit", 11, replicas)), "[edit]"},
		{"same second", deployment(1, 1, create, edit), deployment(2, 1, create, edit), "[edit]"},
		{"same second, in a list", deployment(1, 1, create, edit), deployment(1, 2, create, edit), "[create]"},
		{"not written by the owner", deployment(1, 1, create, entry("edit", 11, replicas)), deployment(1, 2, create, entry("edit", 11, replicas)), "[]"},
		{"bound", pod("", "waiting"), pod("n", "scheduled"), "[]"},
		{"first apply", deployment(1, 1), deployment(2, 1, entry("before-first-apply", 10, image), edit), "[edit]"},
		{"marked", deployment(1, 1, edit), strings.Replace(deployment(2, 1, edit), `"metadata":{`, `"metadata":{"deletionTimestamp":"2026-01-01T00:20:00Z",`, 1), "[]"},
	} {
		got := objects.Managers(nil, parse(t, c.after))
		if c.before != "" {
			got = objects.Managers(parse(t, c.before), parse(t, c.after))
		}
		require.Equal(t, c.want, fmt.Sprint(got), c.name)
	}
}
