package search

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	goruntime "runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"

	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/gateway/searchpb"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// store is a Source. It remembers which values were read.
type store struct {
	mvcc.Cursor
	values map[string]string
	key    string
	read   []string
	// onKey is a hook that Scan calls before it visits a key.
	onKey func(context.Context, string)
}

func (s *store) Key() []byte  { return []byte(s.key) }
func (s *store) MaxSize() int { return len(s.key) + len(s.values[s.key]) + 12 }

func (s *store) BorrowKV(kv *mvccpb.KeyValue, _ bool) error {
	kv.Key = s.Key()
	kv.Value = []byte(s.values[s.key])
	s.read = append(s.read, s.key)
	return nil
}

func (s *store) Scan(ctx context.Context, key, end []byte, _ bool, fn func(mvcc.Cursor) error) (int64, error) {
	for _, s.key = range slices.Sorted(maps.Keys(s.values)) {
		if !mvcc.SpanOf(key, end).Contains(s.Key()) {
			continue
		}
		if s.onKey != nil {
			s.onKey(ctx, s.key)
		}
		if err := fn(s); err != nil {
			return 0, err
		}
	}
	return 7, nil
}

func encode(tb testing.TB, obj runtime.Object) string {
	tb.Helper()
	var b bytes.Buffer
	require.NoError(tb, protobuf.NewSerializer(nil, nil).Encode(obj, &b))
	return b.String()
}

func newStore(tb testing.TB) *store {
	tb.Helper()
	meta := func(app string) metav1.ObjectMeta {
		return metav1.ObjectMeta{Labels: map[string]string{"app": app, "tier": "front"}, CreationTimestamp: metav1.Unix(1e9, 0)}
	}
	pod := func(app, image string) string {
		return encode(tb, &corev1.Pod{
			TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "Pod"}, ObjectMeta: meta(app), Spec: corev1.PodSpec{Containers: []corev1.Container{{Image: image}}},
		})
	}
	secret := encode(tb, &corev1.Secret{
		TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "Secret"}, ObjectMeta: meta("web"), Data: map[string][]byte{"p": []byte("hunter2")},
	})
	return &store{values: map[string]string{
		"/registry/pods/shop/web-1":                             pod("web", "NGINX:1.2"),
		"/registry/pods/shop/db-1":                              pod("db", "postgres"),
		"/registry/pods/bank/web-2":                             pod("web", "caddy"),
		"/registry/secrets/shop/password":                       secret,
		"/registry/secrets/shop/raw":                            "hunter2",
		"/registry/moved/shop/a":                                secret,
		"/registry/moved/shop/b":                                `{"data":{"p":"hunter2"},"kind":"Secret"}`,
		"/other/secrets/shop/c":                                 "hunter2",
		"/registry/configmaps/bank/sealed":                      "k8s:enc:aescbc:v1:key1:nginx",
		"/registry/namespaces/empty":                            `{"kind":"Namespace","metadata":{}}`,
		"/registry/minions/node-1":                              `{"kind":"Node","metadata":{}}`,
		"/registry/example.com/widgets/bank/blue":               `{"kind":"Widget","metadata":{"labels":{"app":"web"}},"spec":{"html":"\u003cb\u003e a=b"}}`,
		"/registry/" + definitionsPath + "/gadgets.example.com": `{"spec":{"group":"example.com","names":{"plural":"gadgets","shortNames":["gd"]}}}`,
		"plain\xff": "some nginx text",
	}}
}

func allowAll([]byte) (bool, error) { return true, nil }

func find(t *testing.T, s *store, r *searchpb.FindRequest, visible Visible) (*searchpb.FindResponse, string) {
	t.Helper()
	found, err := New(s, route.NewPlanes("/registry"), clock.Real{}).Find(t.Context(), r, visible)
	if err != nil {
		return nil, status.Code(err).String() + ": " + status.Convert(err).Message()
	}
	_, err = proto.Marshal(found)
	require.NoError(t, err)
	var all []string
	for _, o := range found.Objects {
		all = append(all, strings.TrimSpace(strings.TrimPrefix(string(o.Key), "/registry/")+" "+o.Match))
	}
	return found, strings.Join(all, ", ")
}

func TestFind(t *testing.T) {
	for query, want := range map[string]string{
		"nginx":                             "pods/shop/web-1 spec.containers[0].image: NGINX:1.2, plain\xff some nginx text",
		"nginx SHOP":                        "pods/shop/web-1 spec.containers[0].image: NGINX:1.2",
		"html":                              "example.com/widgets/bank/blue spec.html",
		"registry":                          "",
		"/registry/":                        "",
		"/registry/pods/shop/web-1":         "pods/shop/web-1",
		"/pods/bank":                        "pods/bank/web-2",
		"kind:po":                           "pods/bank/web-2, pods/shop/db-1, pods/shop/web-1",
		"kind:Node,widgets":                 "example.com/widgets/bank/blue, minions/node-1",
		"kind:pod ns:shop name:WEB":         "pods/shop/web-1",
		"pods/web":                          "pods/bank/web-2, pods/shop/web-1",
		"pods/bank/":                        "pods/bank/web-2",
		"app=web ns:bank":                   "example.com/widgets/bank/blue, pods/bank/web-2",
		`label:"app notin (web)" kind:pods`: "pods/shop/db-1",
		"tier=web":                          "",
		`<b> "a=b"`:                         "example.com/widgets/bank/blue spec.html: <b> a=b",
		"kind:gd":                           "",
		"ns:empty":                          "",
		"kind:deploymnets":                  `NotFound: no such resource: "deploymnets"`,
		"ns:shpo":                           `NotFound: no such namespace: "shpo" (or you have no permission to read its objects)`,
		"ns:a ns:b":                         `InvalidArgument: the query has two values for the namespace: "a" and "b"`,
		"kind: pods":                        `InvalidArgument: "kind:" needs a value right after the colon`,
		// Secrets are found by their names and labels, never by their data.
		"hunter2":              "",
		"password":             "secrets/shop/password",
		"password hunter":      "",
		"kind:secrets app=web": "secrets/shop/password",
	} {
		_, got := find(t, newStore(t), &searchpb.FindRequest{Query: query}, allowAll)
		require.Equal(t, want, got, query)
	}
}

// Kubernetes has an experimental resource "workloads". It must not hide a custom resource of that name.
func TestNameOfExperimentalResource(t *testing.T) {
	s := newStore(t)
	r := &searchpb.FindRequest{Query: "kind:workloads"}
	_, got := find(t, s, r, allowAll)
	require.Empty(t, got)
	s.values["/registry/example.com/workloads/shop/w"] = `{"kind":"Workload","metadata":{}}`
	_, got = find(t, s, r, allowAll)
	require.Equal(t, "example.com/workloads/shop/w", got)
}

func TestCountsAndPages(t *testing.T) {
	s := newStore(t)
	found, got := find(t, s, &searchpb.FindRequest{Query: "kind:pods", Limit: 1, After: []byte("/registry/pods/bank/web-2")}, allowAll)
	require.Equal(t, "pods/shop/db-1", got)
	require.Equal(t, []string{"/registry/pods/shop/db-1"}, s.read, "only the listed value is read")
	require.True(t, found.More)
	require.EqualValues(t, 3, found.Count)
	require.Equal(t, []any{"pods", "shop", "db-1", int64(1e12)}, []any{found.Objects[0].Resource, found.Objects[0].Namespace, found.Objects[0].Name, found.Objects[0].Created})
	require.Equal(t, []any{"shop", int64(2), "bank"}, []any{found.Namespaces[0].Name, found.Namespaces[0].Count, found.Namespaces[1].Name})
	found, _ = find(t, s, &searchpb.FindRequest{Query: "nginx"}, allowAll)
	require.EqualValues(t, 1, found.Unreadable)
}

// A caller gets the same answers as if the hidden keys did not exist.
func TestHiddenKeys(t *testing.T) {
	visible := func(key []byte) (bool, error) { return bytes.Contains(key, []byte("/shop/")), nil }
	for _, query := range []string{"", "nginx", "app=web", "ns:bank", "ns:empty", "kind:widgets", "kind:gd", "kind:pods"} {
		all := newStore(t)
		own := newStore(t)
		maps.DeleteFunc(own.values, func(key, _ string) bool { return !strings.Contains(key, "/shop/") })
		got, gotText := find(t, all, &searchpb.FindRequest{Query: query}, visible)
		want, wantText := find(t, own, &searchpb.FindRequest{Query: query}, allowAll)
		require.Equal(t, wantText, gotText, query)
		require.True(t, proto.Equal(want, got), query)
		require.Equal(t, own.read, all.read, query)
	}
}

func TestSearchIsBounded(t *testing.T) {
	for _, r := range []*searchpb.FindRequest{{Query: strings.Repeat("a", maxQueryBytes+1)}, {Query: strings.Repeat("a ", maxWords+1)}, {Limit: MaxLimit + 1}} {
		_, got := find(t, newStore(t), r, allowAll)
		require.Contains(t, got, "InvalidArgument")
	}
	large := &store{values: map[string]string{}}
	for i := range 100 {
		large.values[fmt.Sprintf("/registry/pods/%d%s/a", i, strings.Repeat("n", 50<<10))] = ""
	}
	found, _ := find(t, large, &searchpb.FindRequest{}, allowAll)
	require.True(t, found.More)
	require.Less(t, proto.Size(found), 3<<20)
	require.Empty(t, found.Namespaces, "there are too many to count")
}

// A member doubles GOMAXPROCS on a small machine. That must not raise the limit on concurrent searches.
func TestSearchesLeaveHalfOfTheProcessors(t *testing.T) {
	defer goruntime.GOMAXPROCS(goruntime.GOMAXPROCS(2 * goruntime.NumCPU()))
	require.LessOrEqual(t, cap(New(nil, route.NewPlanes("/registry"), clock.Real{}).running), max(1, goruntime.NumCPU()/2))
}

func TestSearchTimeAndConcurrencyLimits(t *testing.T) {
	s := newStore(t)
	now := clock.NewManual(time.Unix(1, 0))
	searcher := New(s, route.NewPlanes("/registry"), now)
	s.onKey = func(ctx context.Context, key string) {
		if key == "/registry/pods/shop/db-1" {
			now.Advance(maxDuration)
			<-ctx.Done()
		}
	}
	found, err := searcher.Find(t.Context(), &searchpb.FindRequest{Query: "kind:pods"}, allowAll)
	require.NoError(t, err)
	require.True(t, found.Incomplete)
	require.EqualValues(t, 1, found.Count)

	for range cap(searcher.running) {
		searcher.running <- struct{}{}
	}
	refused := make(chan error)
	go func() {
		_, err := searcher.Find(t.Context(), &searchpb.FindRequest{}, allowAll)
		refused <- err
	}()
	now.WaitForTimers(1)
	now.Advance(maxWait)
	require.Equal(t, codes.ResourceExhausted, status.Code(<-refused))
}

func FuzzParse(f *testing.F) {
	for _, text := range []string{`kind:po,cm ns:a name:"b c" app=web "x=y" pods/a/b`, `label:"a in (b)" "\n\"" kind`, "a\u00a0b \xff http://x"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		q, err := Parse(text)
		if err != nil || len(q.String()) > maxQueryBytes {
			return
		}
		again, err := Parse(q.String())
		require.NoError(t, err)
		require.Equal(t, q, again)
	})
}

func FuzzValue(f *testing.F) {
	for _, value := range newStore(f).values {
		f.Add([]byte(value))
	}
	var all []byte
	for b := range 256 {
		all = append(all, byte(b))
	}
	f.Add(all)
	f.Fuzz(func(t *testing.T, value []byte) {
		want := slices.Clone(value)
		for i, b := range want {
			if 'A' <= b && b <= 'Z' {
				want[i] += 'a' - 'A'
			}
		}
		require.Equal(t, string(want), string(lowerASCII(nil, value)))
		_, _ = objects.MetadataOf(value)
		require.Less(t, len(explain(value, []byte("a"))), 3*maxPathBytes)
	})
}

// Parse runs before a search has its slot, so it must not build the tables of built-in resources for each term.
func TestParseIsCheap(t *testing.T) {
	require.Less(t, testing.AllocsPerRun(10, func() { _, _ = Parse("x/y") }), 100.0)
}
