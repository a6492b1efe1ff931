//go:build linux

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes/scheme"

	"github.com/pebbledash/pebbledash/benchmarks/fill"
	"github.com/pebbledash/pebbledash/benchmarks/openloop"
	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/pkg/testing/ports"
)

const (
	podsPerNode = 20
	// podNamespaces is the number of namespaces that the pods are spread over.
	podNamespaces = 50
	// pageRequests is how many times the benchmark loads each web page of the console.
	pageRequests = 10
	// pagePuts is the number of puts per second while pages are requested.
	pagePuts = 500
)

// These variables describe the result tables that the console benchmark prints.
var (
	consoleSheet = sheet{
		"console", "pages of the console, on a store of pods and nodes", "page", []*metric{firstMs, worst, aboveMiB},
	}
	besidePagesSheet = sheet{
		"pages", "puts, alone and beside somebody who asks for one page after the other", "what else", []*metric{p50, p99, worst, cores},
	}
)

// runConsole measures the latency of the console's pages, and their effect on concurrent puts.
func runConsole(ctx context.Context, t *turn) (err error) {
	addresses, err := ports.Free(1)
	if err != nil {
		return err
	}
	base := "http://" + addresses[0]
	server, stop, err := t.start(ctx, t.maxQuota(), "--console", "--listen-operators-urls="+base)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()
	if err := t.fillCluster(ctx, server[0].Address); err != nil {
		return err
	}
	pages, searches := consolePages(), searchPages()
	for _, p := range slices.Concat(pages, searches) {
		one, err := measurePage(ctx, server, base+"/console/"+p.path)
		if err != nil {
			return fmt.Errorf("%s: %w", p.name, err)
		}
		t.add(consoleSheet, p.name, one)
	}
	for _, background := range []struct {
		name  string
		pages []consolePage
	}{{"nothing", nil}, {"pages", pages}, {"searches", searches}} {
		one, err := t.measurePutsDuring(ctx, server, func(ctx context.Context) error {
			for i := 0; background.pages != nil && ctx.Err() == nil; i++ {
				if _, err := firstContent(ctx, base+"/console/"+background.pages[i%len(background.pages)].path); err != nil && ctx.Err() == nil {
					return err
				}
			}
			<-ctx.Done()
			return nil
		})
		if err != nil {
			return err
		}
		t.add(besidePagesSheet, background.name, one)
	}
	return nil
}

type consolePage struct{ name, path string }

func consolePages() []consolePage {
	in := "/registry/pods/" + podNamespace(0) + "/"
	key := url.QueryEscape(string(podKey(0)))
	return []consolePage{
		{"overview", ""},
		{"what fills it", "store"},
		{"keys", "keys"},
		{"keys of a namespace", "keys?prefix=" + url.QueryEscape(in)},
		{"the same, a minute ago", "keys?at=60s&prefix=" + url.QueryEscape(in)},
		{"all keys, 10 s ago", "keys?at=10s"},
		{"object", "object?key=" + key},
		{"history of an object", "versions?key=" + key},
		{"a change", "diff?from=10s&key=" + key},
		{"what changed in a namespace", "changed?of=" + podNamespace(0)},
		{"what changed at all", "changed"},
		{"live", "live/changes?prefix=/registry/"},
	}
}

// searchPages returns the console pages that search all objects: by key, by label, and by value.
func searchPages() []consolePage {
	find := func(name, query string) consolePage {
		return consolePage{"find " + name, "find?q=" + url.QueryEscape(query)}
	}
	return []consolePage{
		find("a name", "name:pod-000042"),
		find("a namespace", "ns:"+podNamespace(1)),
		find("a label", "app=app-7"),
		find("a label that is not", "app!=app-7"),
		find("a rare text", `"setting 3 of pod 42"`),
		find("a text in all", "registry.example.com"),
	}
}

func podNamespace(i int) string { return fmt.Sprintf("namespace-%02d", i%podNamespaces) }

func podKey(i int) []byte { return fmt.Appendf(nil, "/registry/pods/%s/pod-%06d", podNamespace(i), i) }

// fillCluster stores pods and nodes in the form that kube-apiserver uses.
func (t *turn) fillCluster(ctx context.Context, address string) error {
	for _, c := range []struct {
		n     int
		key   func(int) []byte
		value func(int) []byte
	}{
		{t.keys, podKey, podValue},
		{t.keys / podsPerNode, func(i int) []byte { return fmt.Appendf(nil, "/registry/minions/node-%05d", i) }, nodeValue},
	} {
		err := fill.Run(ctx, fill.Config{Address: address, To: c.n, Key: c.key, Value: c.value, ValueBytes: 4 << 10, Progress: t.progress})
		if err != nil {
			return err
		}
	}
	return nil
}

func encode(obj runtime.Object) []byte {
	var b bytes.Buffer
	if err := protobuf.NewSerializer(scheme.Scheme, scheme.Scheme).Encode(obj, &b); err != nil {
		panic(err) // Encoding cannot fail for the objects that this file builds.
	}
	return b.Bytes()
}

func managedFieldsEntry(manager, fields string) metav1.ManagedFieldsEntry {
	now := metav1.NewTime(time.Now())
	return metav1.ManagedFieldsEntry{
		Manager: manager, Operation: metav1.ManagedFieldsOperationUpdate, APIVersion: "v1", Time: &now, FieldsType: "FieldsV1",
		FieldsV1: metav1.NewFieldsV1(fields),
	}
}

func podValue(i int) []byte {
	p := &corev1.Pod{TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "Pod"}}
	p.Name, p.Namespace, p.UID = fmt.Sprintf("pod-%06d", i), podNamespace(i), types.UID(fmt.Sprintf("00000000-0000-0000-0000-%012d", i))
	p.Labels = map[string]string{"app": fmt.Sprintf("app-%d", i%100), "pod-template-hash": fmt.Sprintf("%08x", i)}
	p.CreationTimestamp = metav1.Now()
	p.ManagedFields = []metav1.ManagedFieldsEntry{
		managedFieldsEntry("kube-controller-manager", `{"f:metadata":{"f:labels":{".":{},"f:app":{},"f:pod-template-hash":{}}},"f:spec":{"f:containers":{"k:{\"name\":\"app\"}":{".":{},"f:image":{},"f:name":{},"f:resources":{}}},"f:restartPolicy":{}}}`),
		managedFieldsEntry("kubelet", `{"f:status":{"f:conditions":{"k:{\"type\":\"Ready\"}":{".":{},"f:lastProbeTime":{},"f:status":{},"f:type":{}}},"f:phase":{},"f:podIP":{},"f:startTime":{}}}`),
	}
	p.Spec.NodeName = fmt.Sprintf("node-%05d", i/podsPerNode)
	for n := range 3 {
		c := corev1.Container{Name: fmt.Sprintf("app-%d", n), Image: fmt.Sprintf("registry.example.com/team-%d/app@sha256:%064x", i%20, i)}
		for e := range 8 {
			c.Env = append(c.Env, corev1.EnvVar{Name: fmt.Sprintf("SETTING_%d", e), Value: fmt.Sprintf("the value of setting %d of pod %d", e, i)})
		}
		p.Spec.Containers = append(p.Spec.Containers, c)
	}
	p.Status.Phase, p.Status.PodIP = corev1.PodRunning, fmt.Sprintf("10.%d.%d.%d", i>>16, i>>8&255, i&255)
	return encode(p)
}

func nodeValue(i int) []byte {
	n := &corev1.Node{TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "Node"}}
	n.Name, n.CreationTimestamp = fmt.Sprintf("node-%05d", i), metav1.Now()
	n.ManagedFields = []metav1.ManagedFieldsEntry{managedFieldsEntry("kubelet", `{"f:status":{"f:images":{}}}`)}
	for image := range 30 {
		n.Status.Images = append(n.Status.Images, corev1.ContainerImage{
			Names: []string{fmt.Sprintf("registry.example.com/team-%d/app@sha256:%064x", image, image)}, SizeBytes: 1 << 20,
		})
	}
	return encode(n)
}

// measurePage loads one page repeatedly (see pageRequests), and measures the latency and the server's extra memory.
func measurePage(ctx context.Context, server process.Cluster, pageURL string) (sample, error) {
	var took []time.Duration
	c, err := measureFromIdle(server, func() error {
		for range pageRequests {
			first, err := firstContent(ctx, pageURL)
			if err != nil {
				return err
			}
			took = append(took, first)
		}
		return nil
	})
	slices.Sort(took)
	return sample{firstMs: milliseconds(took, 0.5), worst: milliseconds(took, 1), aboveMiB: mib(c.peakRSS - c.startRSS)}, err
}

// placeholder is the HTML attribute that marks a page whose content is not ready. A browser reloads that page.
const placeholder = "data-again"

// firstContent requests a page repeatedly until the response is no longer a placeholder. It returns the time from
// sending the first request to receiving the headers of the last response.
func firstContent(ctx context.Context, pageURL string) (time.Duration, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, pageURL, http.NoBody)
	if err != nil {
		return 0, err
	}
	for began := time.Now(); ; {
		a, err := http.DefaultClient.Do(r)
		if err != nil {
			return 0, err
		}
		first := time.Since(began)
		text, err := io.ReadAll(a.Body)
		if err = errors.Join(err, a.Body.Close()); err == nil && a.StatusCode != http.StatusOK {
			err = fmt.Errorf("GET %s failed with status %s: %.500s", pageURL, a.Status, text)
		}
		if err != nil || !bytes.Contains(text, []byte(placeholder)) {
			return first, err
		}
	}
}

// measurePutsDuring sends puts at a fixed rate while fn runs, and measures their latency.
func (t *turn) measurePutsDuring(ctx context.Context, server process.Cluster, fn func(context.Context) error) (sample, error) {
	conn, err := process.Dial(server[0].Address)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, t.measure)
	defer cancel()
	puts := openloop.NewRecorder(time.Now(), time.Now().Add(t.measure))
	usage, took, err := measureUsage(server, func() error {
		failed := make(chan error, 1)
		go func() { failed <- fn(ctx) }()
		w := openloop.Puts{
			KV: pb.NewKVClient(conn), Rate: pagePuts, Keys: 1000, ValueBytes: 1 << 10,
			Key: func(i int) []byte { return fmt.Appendf(nil, "/registry/configmaps/load/%d", i) },
		}
		return errors.Join(w.RunUntil(ctx, time.Now(), puts), <-failed)
	})
	l := puts.Latencies()
	return sample{
		p50: milliseconds(l, 0.5), p99: milliseconds(l, 0.99), worst: milliseconds(l, 1), cores: usage.CPU.Seconds() / took.Seconds(),
	}, err
}
