package authors

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/auditlog"
	"github.com/pebbledash/pebbledash/storage/route"
)

// noon is the time of every change in these tests, in milliseconds since 1970. Every such change has revision 20.
const noon = 1767268800000

// memoryLog is a Sink and a Source.
type memoryLog struct {
	requests []*auditlog.Request
	dropped  []error
}

func (l *memoryLog) Add(r *auditlog.Request)  { l.requests = append(l.requests, r) }
func (l *memoryLog) Drop(_ int, reason error) { l.dropped = append(l.dropped, reason) }

func (l *memoryLog) Find(key string, from, to time.Time) (found []*auditlog.Request, err error) {
	for _, r := range l.requests {
		if r.Key == key && r.End >= from.UnixMilli() && r.Start <= to.UnixMilli() {
			found = append(found, r)
		}
	}
	return found, nil
}

// post sends body to a webhook, with a verified certificate for name, or without a certificate if name is empty.
func (l *memoryLog) post(name, body string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(http.MethodPost, Path, strings.NewReader(body))
	w := httptest.NewRecorder()
	if name != "" {
		r.TLS = &tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{{Subject: pkix.Name{CommonName: name}}}}}
	}
	NewWebhook(WebhookConfig{
		Sink: l, Verify: func(*http.Request) error { return nil }, AllowedNames: []string{"apiserver"},
		Planes: route.NewPlanes("/registry"), Owned: func(*http.Request) []route.Prefix { return nil },
		Clock: clock.NewManual(time.UnixMilli(noon)), Logger: slog.New(slog.DiscardHandler),
	}).ServeHTTP(w, r)
	return w
}

// call describes an audit event for the pod shop/web. Empty fields get default values.
type call struct {
	user, verb, sub, query, agent string
	unnamed                       bool
	code                          int
	after                         time.Duration
	// requestVersion is the resource version in the body of an update.
	requestVersion string
	// deletedUID is the UID of the deleted object, as reported in a Status response.
	deletedUID        string
	request, response string
}

func (c call) String() string {
	at := time.UnixMilli(noon).Add(c.after).Format(time.RFC3339Nano)
	name := "web"
	if c.unnamed {
		name = ""
	}
	text := fmt.Sprintf(`{"stage":"ResponseComplete","auditID":"id","verb":%q,"requestURI":"/api/v1/namespaces/sh%%6fp/pods?%s","user":{"username":%q},"userAgent":"%s/1",
		"objectRef":{"resource":"pods","namespace":"shop","name":%q,"subresource":%q,"resourceVersion":%q},
		"responseStatus":{"code":%d,"details":{"uid":%q}},"requestReceivedTimestamp":%[10]q,"stageTimestamp":%[10]q`,
		c.verb, c.query, c.user, cmp.Or(c.agent, "tool"), name, c.sub, c.requestVersion, cmp.Or(c.code, http.StatusOK), c.deletedUID, at)
	if c.request != "" {
		text += `,"requestObject":` + c.request
	}
	if c.response != "" {
		text += `,"responseObject":` + c.response
	}
	return text + "}"
}

func list(calls ...call) string {
	var items []string
	for _, c := range calls {
		items = append(items, c.String())
	}
	return `{"kind":"EventList","apiVersion":"audit.k8s.io/v1","metadata":{},"items":[` + strings.Join(items, ",") + `]}`
}

// pod returns the JSON of the test pod, with the given additional metadata fields.
func pod(metadata ...string) string {
	return `{"apiVersion":"v1","kind":"Pod","metadata":{` + strings.Join(append(metadata, `"name":"web","uid":"u"`), ",") + `}}`
}

func TestAuthors(t *testing.T) {
	const (
		v19       = `"resourceVersion":"19"`
		v20       = `"resourceVersion":"20"`
		v21       = `"resourceVersion":"21"`
		labelled  = `"labels":{"a":"b"}`
		managed   = labelled + `,"managedFields":[{"manager":"edit","operation":"Update","time":"2026-01-01T12:00:00Z"}]`
		marked    = `"deletionTimestamp":"2026-01-01T12:00:00Z"`
		graceful  = marked + `,"deletionGracePeriodSeconds":30`
		immediate = marked + `,"deletionGracePeriodSeconds":0`
		finalizer = `"finalizers":["f"]`
		encrypted = "k8s:enc:aescbc:v1:key:x"
		status    = `{"kind":"Status"}`
	)
	replicas := func(n int) string {
		return fmt.Sprintf(`%s,"spec":{"replicas":%d}}`, strings.TrimSuffix(pod(), "}"), n)
	}
	owners := func(first, second string) string {
		return fmt.Sprintf(`"ownerReferences":[{"name":%q},{"name":%q}]`, first, second)
	}
	alice := call{user: "alice", verb: "patch"}
	bob := call{user: "bob", verb: "patch"}
	for _, c := range []struct {
		// A creation has no "before" object, and a deletion has no "after" object.
		name, before, after string
		calls               []call
		want                string
	}{
		{"no event", pod(), pod(labelled), nil, ""},
		{"twice", pod(), pod(labelled), []call{alice, alice}, "probably alice"},
		{"two without bodies", pod(), pod(labelled), []call{alice, bob}, "probably alice or bob"},
		{"two with bodies", pod(), pod(labelled), []call{{user: "alice", verb: "patch", response: pod(v20)}, {user: "bob", verb: "patch", response: pod(v21)}}, "probably alice"},
		{"two of one tool", pod(), pod(managed), []call{{user: "alice", verb: "patch", agent: "edit", response: pod(v20)}, {user: "bob", verb: "patch", agent: "edit", response: pod(v21)}}, "alice"},
		{"conditional update", pod(), pod(labelled), []call{{user: "alice", verb: "update", requestVersion: "19", response: pod(v20)}, {user: "bob", verb: "patch", response: pod(v20)}}, "alice"},
		{"scaled to zero", replicas(1), replicas(0), []call{{user: "alice", verb: "patch", sub: "scale", response: pod(v20)}}, "alice"},
		{"only a scale without effect", pod(), pod(labelled), []call{{user: "bob", verb: "patch", sub: "scale", response: pod(v20)}}, "probably bob"},
		{"only a scale without effect after a removal", replicas(1), strings.Replace(replicas(1), `"replicas":1`, "", 1), []call{{user: "bob", verb: "patch", sub: "scale", response: pod(v20)}}, "probably bob"},
		{"only a patch without effect", pod(labelled), pod(), []call{{user: "bob", verb: "patch", response: pod(v20)}}, "probably bob"},
		{"only a later patch of the tool", pod(), pod(managed), []call{{user: "bob", verb: "patch", agent: "edit", after: time.Second, response: pod(v20)}}, "probably bob"},
		{"only a repeated delete", encrypted, encrypted, []call{{user: "bob", verb: "delete", response: pod(graceful, v20)}}, "probably bob"},
		{"only the other's event", pod(), pod(labelled), []call{{user: "bob", verb: "patch", response: pod(v21)}}, ""},
		{"two tools", pod(), pod(managed), []call{{user: "alice", verb: "patch", query: "fieldManager=edit"}, bob}, "probably alice"},
		{"removal that blames a tool", pod(`"labels":{"a":"b","c":"d"}`), pod(managed), []call{{user: "mallory", verb: "patch", response: pod(v20)}}, "probably mallory"},
		{"reordering that blames a tool", pod(labelled, owners("a", "b")), pod(managed, owners("b", "a")), []call{{user: "mallory", verb: "patch", response: pod(v20)}}, "probably mallory"},
		{"patch without effect beside a tool", pod(), pod(managed), []call{{user: "bob", verb: "patch", response: pod(v20)}}, ""},
		{"patch without effect beside a new manager", pod(labelled), pod(managed), []call{{user: "bob", verb: "patch", response: pod(v20)}}, ""},
		{"manager of the agent", pod(), pod(managed), []call{alice, {user: "bob", verb: "patch", agent: "edit"}}, "probably bob"},
		{"status", pod(), pod(managed), []call{{user: "bob", verb: "patch", agent: "edit", sub: "status"}}, ""},
		{"another time", pod(), pod(labelled), []call{{user: "bob", verb: "patch", after: 3 * time.Second, response: pod(v20)}}, ""},
		{"refused", pod(), pod(labelled), []call{{user: "bob", verb: "patch", code: http.StatusConflict}}, ""},
		{"dry run", pod(), pod(labelled), []call{{user: "bob", verb: "patch", query: "dryRun=All"}}, ""},
		{"no write", pod(), pod(labelled), []call{{user: "bob", verb: "get"}, {user: "bob", verb: "create", sub: "exec"}, {user: "bob", verb: "patch", sub: "proxy"}}, ""},
		{"update without effect", pod(), pod(labelled), []call{{user: "bob", verb: "update", requestVersion: "20", response: pod(v20)}}, ""},
		{"patch without effect", pod(), pod(labelled), []call{alice, {user: "bob", verb: "patch", response: pod(v20)}}, "probably alice or bob"},
		{"delete beside an update", pod(), pod(labelled), []call{alice, {user: "bob", verb: "delete"}}, "probably alice"},
		{"encrypted", encrypted, encrypted, []call{alice, {user: "bob", verb: "delete", deletedUID: "u"}}, "probably alice"},

		{"created", "", pod(), []call{{user: "alice", verb: "create", response: pod(v20)}, {user: "bob", verb: "create"}}, "alice"},
		{"created by apply", "", pod(), []call{{user: "alice", verb: "patch", code: http.StatusCreated}, bob}, "probably alice"},
		{"created again", "", pod(), []call{{user: "bob", verb: "create", response: pod(v19)}}, ""},
		{"generated name", "", pod(`"generateName":"w"`), []call{{user: "alice", verb: "create", unnamed: true}}, "probably alice"},
		{"generated name in a body", "", pod(`"generateName":"w"`), []call{{user: "alice", verb: "create", unnamed: true, response: pod(v20)}}, "alice"},
		{"another's generated name", "", pod(), []call{{user: "bob", verb: "create", unnamed: true}}, ""},

		{"deleted", pod(), "", []call{{user: "alice", verb: "delete", deletedUID: "u", response: status}, bob}, "alice"},
		{"deleted without bodies", pod(), "", []call{{user: "alice", verb: "delete", deletedUID: "u"}, bob}, "probably alice"},
		{"encrypted and deleted", encrypted, "", []call{{user: "alice", verb: "delete", deletedUID: "u", response: `{"metadata":{` + v20 + `}}`}}, "alice"},
		{"namesake deleted", pod(), "", []call{{user: "bob", verb: "delete", deletedUID: "old", response: status}}, ""},
		{"dry delete", pod(), "", []call{{user: "bob", verb: "delete", deletedUID: "u", request: `{"dryRun":["All"]}`, response: status}}, ""},
		{"a body overrides the query", pod(), "", []call{{user: "bob", verb: "delete", query: "dryRun=All", deletedUID: "u", request: `{}`, response: status}}, "bob"},
		{"collection", pod(labelled), "", []call{{user: "alice", verb: "deletecollection", query: "labelSelector=a%3Db"}, {user: "bob", verb: "deletecollection", query: "labelSelector=c"}}, "probably alice"},
		{"collection with bodies", pod(), "", []call{{user: "alice", verb: "deletecollection", response: `{"items":[` + pod(v19) + `]}`}, {user: "bob", verb: "deletecollection", response: `{"items":[]}`}}, "alice"},
		{"marked", pod(), pod(graceful), []call{{user: "alice", verb: "delete", response: pod(graceful, v20)}, {user: "node", verb: "delete", response: pod(immediate, v21)}, bob}, "alice"},
		{"removed after its grace period", pod(immediate), "", []call{{user: "alice", verb: "delete", response: pod(graceful, v19)}, {user: "node", verb: "delete", response: pod(immediate, v20)}}, "node"},
		{"marked and removed at once", pod(), pod(immediate), []call{{user: "alice", verb: "delete", response: pod(immediate, v21)}}, "probably alice"},
		{"encrypted, marked and removed at once", encrypted, encrypted, []call{{user: "alice", verb: "delete", response: pod(immediate, v21)}, bob}, "probably alice or bob"},
		{"marked and removed at once after an unknown version", encrypted, pod(immediate), []call{{user: "alice", verb: "delete", response: pod(immediate, v21)}}, "probably alice"},
		{"evicted", pod(), pod(graceful), []call{{user: "alice", verb: "create", sub: "eviction"}, {user: "bob", verb: "create", sub: "eviction", request: `{"deleteOptions":{"dryRun":["All"]}}`}}, "probably alice"},
		{"finalized", pod(marked, finalizer), "", []call{{user: "alice", verb: "delete"}, {user: "bob", verb: "patch", response: pod(marked, v19)}}, "bob"},
		{"patched during the removal", pod(immediate), "", []call{{user: "node", verb: "delete"}, {user: "bob", verb: "patch", response: pod(immediate, v19)}}, "probably node or bob"},
		{"finalized without bodies", pod(marked, finalizer), "", []call{{user: "alice", verb: "delete"}, bob}, "probably bob"},
		{"encrypted and finalized without bodies", encrypted, "", []call{{user: "alice", verb: "delete"}, bob}, "probably alice or bob"},
		{"before the finalizer went", pod(marked, finalizer), pod(marked, finalizer, labelled), []call{{user: "bob", verb: "patch", response: pod(marked, v20)}}, ""},
	} {
		var log memoryLog
		require.Equal(t, http.StatusOK, log.post("apiserver", list(c.calls...)).Code, c.name)
		key := []byte("/registry/pods/shop/web")
		before := &historypb.Version{Key: key, Revision: 19, Version: 1, Value: []byte(c.before)}
		after := &historypb.Version{Key: key, Revision: 20, Version: 2, Value: []byte(c.after), Deleted: c.after == "", Time: noon}
		if c.before == "" {
			before = nil
			after.Version = 1
		}
		require.Equal(t, c.want, historyclient.Byline(Finder{&log}.Authors(before, after), nil), c.name)
	}
}

// TestGapInHistory looks up the authors of a change when the history is missing the version that set the pod's
// deletionTimestamp.
func TestGapInHistory(t *testing.T) {
	marked := pod(`"deletionTimestamp":"2026-01-01T12:00:00Z","deletionGracePeriodSeconds":30,"resourceVersion":"20"`)
	var log memoryLog
	log.post("apiserver", list(call{user: "alice", verb: "patch", response: marked}, call{user: "bob", verb: "delete", response: marked}))
	key := []byte("/registry/pods/shop/web")
	before := &historypb.Version{Key: key, Revision: 10, CreateRevision: 10, Version: 1, Value: []byte(pod())}
	for name, after := range map[string]*historypb.Version{
		"the same pod":     {Key: key, Revision: 20, CreateRevision: 10, Version: 3, Value: []byte(marked), Time: noon},
		"a re-created pod": {Key: key, Revision: 20, CreateRevision: 15, Version: 2, Value: []byte(marked), Time: noon},
	} {
		require.Equal(t, "probably alice or bob", historyclient.Byline(Finder{&log}.Authors(before, after), nil), name)
	}
}

func TestClusterScopedEvents(t *testing.T) {
	const terminating = `"metadata":{"deletionTimestamp":"2026-01-01T12:00:00Z"}`
	for _, c := range []struct {
		resource, response string
		want               auditlog.Verb
	}{
		{"persistentvolumes", `{}`, auditlog.Update},
		{"namespaces", `{"kind":"Namespace",` + terminating + `}`, auditlog.Finalize},
		{"namespaces", `{"kind":"Namespace",` + terminating + `,"spec":{"finalizers":["kubernetes"]}}`, auditlog.Update},
		{"namespaces", `{"kind":"PartialObjectMetadata",` + terminating + `}`, auditlog.Update},
	} {
		// These resources are cluster-scoped, so the URI has no namespace. But the event has a namespace from the
		// request body, which must not become part of the key.
		scoped := strings.NewReplacer("namespaces/sh%6fp/pods", c.resource+"/web", "pods", c.resource)
		var log memoryLog
		log.post("apiserver", scoped.Replace(list(call{user: "alice", verb: "update", response: c.response})))
		require.Len(t, log.requests, 1)
		require.Equal(t, "/registry/"+c.resource+"/web", log.requests[0].Key)
		require.Equal(t, c.want, log.requests[0].Verb, c.response)
	}
}

func TestWebhookKeepsNoBodies(t *testing.T) {
	body := `{"metadata":{"name":"web","annotations":{"a":"hunter2"}},"data":{"p":"hunter2"}}`
	good := list(call{user: "alice", verb: "update", query: "x=hunter2", request: body, response: body})
	var log memoryLog
	require.Equal(t, http.StatusOK, log.post("apiserver", good).Code)
	refusal := log.post("apiserver", strings.Replace(good, `"stageTimestamp":"`, `"stageTimestamp":"hunter2`, 1))
	require.Equal(t, http.StatusBadRequest, refusal.Code)
	require.Len(t, log.requests, 1)
	kept, err := json.Marshal(log.requests)
	require.NoError(t, err)
	require.NotContains(t, fmt.Sprint(string(kept), refusal.Body, log.dropped), "hunter2")
}

func TestWebhookRefusals(t *testing.T) {
	small := call{user: "alice", verb: "patch"}
	large := small
	huge := small
	large.request = `"` + strings.Repeat("x", maxEventBytes*5/8) + `"`
	huge.request = `"` + strings.Repeat("x", 2*maxEventBytes) + `"`
	deep := small
	deep.request = strings.Repeat(`{"\"}":[`, 5000) + strings.Repeat("]}", 5000)
	for _, c := range []struct {
		name, body          string
		code, kept, dropped int
	}{
		{"", list(small), http.StatusUnauthorized, 0, 0},
		{"stranger", list(small), http.StatusForbidden, 0, 0},
		{"apiserver", "", http.StatusBadRequest, 0, 1},
		{"apiserver", "{}", http.StatusBadRequest, 0, 1},
		{"apiserver", strings.Replace(list(small), "/v1", "/v2", 1), http.StatusBadRequest, 0, 1},
		{"apiserver", `{"kind":"EventList","items":null}`, http.StatusOK, 0, 0},
		{"apiserver", list(call{verb: "patch", after: time.Hour}, small), http.StatusOK, 1, 1},
		{"apiserver", list(large, large), http.StatusOK, 2, 0},
		{"apiserver", list(deep, small), http.StatusOK, 2, 0},
		{"apiserver", list(small, huge), http.StatusRequestEntityTooLarge, 1, 1},
	} {
		var log memoryLog
		code := log.post(c.name, c.body).Code
		require.Equal(t, []int{c.code, c.kept, c.dropped}, []int{code, len(log.requests), len(log.dropped)}, "%s: %.200s", c.name, c.body)
	}
}

func FuzzWebhook(f *testing.F) {
	f.Add(list(call{user: "alice", verb: "patch", response: pod(`"resourceVersion":"20"`)}))
	f.Add(list(call{user: "alice", verb: "deletecollection", response: `{"items":[` + pod() + `]}`}))
	f.Fuzz(func(t *testing.T, body string) {
		var log memoryLog
		log.post("apiserver", body)
		for _, r := range log.requests {
			require.True(t, strings.HasPrefix(r.Key, "/registry/"), r.Key)
			require.LessOrEqual(t, len(r.User), maxTextBytes)
		}
	})
}

// shallowReader blanks out deeply nested parts of JSON. Valid JSON must stay valid, and shallow JSON must pass
// unchanged.
func FuzzShallowReader(f *testing.F) {
	f.Add(`{"a\\":["]\"[",{"b":1}]}`, uint8(0))
	f.Add(`{"a\\":["]\"[",{"b":1}]}`, uint8(maxDepth-2))
	f.Fuzz(func(t *testing.T, text string, depth uint8) {
		text = strings.Repeat("[", int(depth)) + text + strings.Repeat("]", int(depth))
		got, err := io.ReadAll(&shallowReader{r: iotest.OneByteReader(strings.NewReader(text))})
		require.NoError(t, err)
		require.True(t, json.Valid(got) || !json.Valid([]byte(text)), "%s", got)
		if strings.Count(text, "[")+strings.Count(text, "{") < maxDepth {
			require.Equal(t, text, string(got))
		}
	})
}
