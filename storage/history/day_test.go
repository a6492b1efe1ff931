package history_test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// workload simulates the writes of a control plane.
type workload struct {
	b     *testing.B
	rng   *rand.Rand
	clock *clock.Manual
	store *mvcc.Store
	batch *mvcc.Batch
	size  int

	rev      int64
	versions int
	rawBytes int64
}

func (d *workload) write(key string, change func(*mvcc.Effects)) {
	d.rev++
	e := mvcc.NewEffects(nil)
	e.Time(d.clock.Now().UnixMilli())
	e.Revision(d.rev)
	change(e)
	if d.batch == nil {
		d.batch = d.store.NewBatch()
	}
	require.NoError(d.b, d.batch.Add(uint64(d.rev), 1, e.Bytes()))
	d.versions++
	d.rawBytes += int64(len(key))
	if d.size++; d.size == 50 {
		d.flush()
	}
}

func (d *workload) flush() {
	if d.batch == nil {
		return
	}
	_, err := d.batch.Commit()
	require.NoError(d.b, err)
	d.batch = nil
	d.size = 0
}

// compact frees the replaced versions.
func (d *workload) compact() {
	d.write("/registry/configmaps/compacted", func(e *mvcc.Effects) {
		e.Put(0, []byte("/registry/configmaps/compacted"), mvcc.Head{Create: d.rev, Version: 1}, 0, nil)
		e.Compact(d.rev)
	})
	d.flush()
	require.NoError(d.b, d.store.Scrub(1000, func() bool { return true }))
}

// put writes an object as kube-apiserver does.
func (d *workload) put(key, kind string, obj interface{ Marshal() ([]byte, error) }) {
	raw, err := obj.Marshal()
	require.NoError(d.b, err)
	u := runtime.Unknown{TypeMeta: runtime.TypeMeta{APIVersion: "v1", Kind: kind}, Raw: raw}
	value, err := u.Marshal()
	require.NoError(d.b, err)
	value = append([]byte("k8s\x00"), value...)
	d.rawBytes += int64(len(value))
	d.write(key, func(e *mvcc.Effects) { e.Put(0, []byte(key), mvcc.Head{Create: d.rev, Version: 1}, 0, value) })
}

func (d *workload) delete(key string) {
	d.write(key, func(e *mvcc.Effects) { e.Delete(0, []byte(key), 0) })
}

func (d *workload) now() metav1.Time { return metav1.NewTime(d.clock.Now()) }

func (d *workload) id() string { return fmt.Sprintf("%08x-%016x", d.rng.Uint32(), d.rng.Uint64()) }

func (d *workload) manager(name, sub, fields string) metav1.ManagedFieldsEntry {
	now := d.now()
	return metav1.ManagedFieldsEntry{
		Manager: name, Operation: metav1.ManagedFieldsOperationUpdate, APIVersion: "v1", Time: &now, FieldsType: "FieldsV1",
		FieldsV1: metav1.NewFieldsV1(fields), Subresource: sub,
	}
}

const (
	podFields = `{"f:metadata":{"f:generateName":{},"f:labels":{".":{},"f:app":{},"f:pod-template-hash":{}},"f:ownerReferences":{".":{},"k:{\"uid\":\"x\"}":{}}},` +
		`"f:spec":{"f:containers":{"k:{\"name\":\"web\"}":{".":{},"f:env":{},"f:image":{},"f:imagePullPolicy":{},"f:name":{},"f:ports":{},"f:resources":{}}},"f:dnsPolicy":{},"f:restartPolicy":{}}}`
	podStatusFields = `{"f:status":{"f:conditions":{"k:{\"type\":\"ContainersReady\"}":{},"k:{\"type\":\"Initialized\"}":{},"k:{\"type\":\"Ready\"}":{}},` +
		`"f:containerStatuses":{},"f:hostIP":{},"f:hostIPs":{},"f:phase":{},"f:podIP":{},"f:podIPs":{},"f:startTime":{}}}`
)

// pod returns a new pod of a deployment.
func (d *workload) pod(namespace, app, hash string) *corev1.Pod {
	p := &corev1.Pod{}
	p.Name = fmt.Sprintf("%s-%s-%05x", app, hash, d.rng.IntN(1<<20))
	p.Namespace = namespace
	p.GenerateName = app + "-" + hash + "-"
	p.UID = types.UID(d.id())
	p.CreationTimestamp = d.now()
	p.Labels = map[string]string{"app": app, "pod-template-hash": hash}
	yes := true
	p.OwnerReferences = []metav1.OwnerReference{{APIVersion: "apps/v1", Kind: "ReplicaSet", Name: app + "-" + hash, UID: "x", Controller: &yes}}
	p.ManagedFields = []metav1.ManagedFieldsEntry{d.manager("kube-controller-manager", "", podFields)}
	p.Spec = corev1.PodSpec{
		RestartPolicy: "Always", DNSPolicy: "ClusterFirst", ServiceAccountName: "default", SchedulerName: "default-scheduler",
		Containers: []corev1.Container{{
			Name: "web", Image: "registry.example.com/shop/" + app + ":" + hash, ImagePullPolicy: "IfNotPresent",
			Ports: []corev1.ContainerPort{{ContainerPort: 8080, Protocol: "TCP"}},
			Env:   []corev1.EnvVar{{Name: "DATABASE", Value: "postgres://db." + namespace + ".svc:5432/" + app}, {Name: "LOG", Value: "info"}},
			VolumeMounts: []corev1.VolumeMount{{
				Name: "kube-api-access-" + hash[:5], ReadOnly: true, MountPath: "/var/run/secrets/kubernetes.io/serviceaccount",
			}},
		}},
	}
	p.Status.Phase = "Pending"
	return p
}

// replace replaces a pod with a new one, and writes each state that the two pods go through.
func (d *workload) replace(old, p *corev1.Pod) {
	key := func(p *corev1.Pod) string { return "/registry/pods/" + p.Namespace + "/" + p.Name }
	d.put(key(p), "Pod", p)
	p.Spec.NodeName = fmt.Sprintf("node-%d", d.rng.IntN(100))
	p.Status.Conditions = []corev1.PodCondition{{Type: "PodScheduled", Status: "True", LastTransitionTime: d.now()}}
	d.put(key(p), "Pod", p)
	for _, ready := range []corev1.ConditionStatus{"False", "True"} {
		p.ManagedFields = append(p.ManagedFields[:1:1], d.manager("kubelet", "status", podStatusFields))
		p.Status.Conditions = p.Status.Conditions[:1:1]
		for _, kind := range []corev1.PodConditionType{"Initialized", "Ready", "ContainersReady"} {
			p.Status.Conditions = append(p.Status.Conditions, corev1.PodCondition{Type: kind, Status: ready, LastTransitionTime: d.now()})
		}
		now := d.now()
		p.Status.StartTime = &now
		state := corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: "ContainerCreating"}}
		if ready == "True" {
			p.Status.Phase = "Running"
			p.Status.PodIP = fmt.Sprintf("10.%d.%d.%d", d.rng.IntN(256), d.rng.IntN(256), d.rng.IntN(256))
			p.Status.PodIPs = []corev1.PodIP{{IP: p.Status.PodIP}}
			state = corev1.ContainerState{Running: &corev1.ContainerStateRunning{StartedAt: now}}
		}
		p.Status.ContainerStatuses = []corev1.ContainerStatus{{
			Name: "web", Ready: ready == "True", State: state, Image: p.Spec.Containers[0].Image, ContainerID: "containerd://" + d.id() + d.id(),
		}}
		d.put(key(p), "Pod", p)
	}
	if old != nil {
		now := d.now()
		old.DeletionTimestamp = &now
		d.put(key(old), "Pod", old)
		old.Status.Phase = "Succeeded"
		d.put(key(old), "Pod", old)
		d.delete(key(old))
	}
}

// BenchmarkDay compares the size of one day's history with the total size of the values in it. The workload has
// 100 nodes and 100 deployments with 2,000 pods in all. Each deployment is updated four times.
func BenchmarkDay(b *testing.B) {
	const (
		nodes       = 100
		deployments = 100
		replicas    = 20
		updates     = 4
	)
	for b.Loop() {
		now := clock.NewManual(time.Unix(1_800_000_000, 0))
		state, store, cfg := openLarge(b, now)
		a, err := history.Open(cfg)
		require.NoError(b, err)
		a.Keep(mvcc.CoreGroup, store)
		d := &workload{b: b, rng: rand.New(rand.NewPCG(1, 2)), clock: now, store: store, rev: 1}
		pods := make([][]*corev1.Pod, deployments)
		images := make([]corev1.ContainerImage, 50)
		for i := range images {
			images[i] = corev1.ContainerImage{Names: []string{"registry.example.com/shop/app@sha256:" + d.id() + d.id()}, SizeBytes: d.rng.Int64N(1 << 30)}
		}
		// Every five minutes each node reports its status, and some deployments are updated.
		const steps = 24 * 12
		for step := range steps {
			for n := range nodes {
				node := &corev1.Node{}
				node.Name = fmt.Sprintf("node-%d", n)
				node.UID = "x"
				node.Status.Images = images[n%10:]
				for _, kind := range []corev1.NodeConditionType{"MemoryPressure", "DiskPressure", "PIDPressure", "Ready"} {
					node.Status.Conditions = append(node.Status.Conditions, corev1.NodeCondition{Type: kind, Status: "False", LastHeartbeatTime: d.now()})
				}
				d.put("/registry/minions/"+node.Name, "Node", node)
			}
			for i := step * deployments * updates / steps; i < (step+1)*deployments*updates/steps; i++ {
				app := fmt.Sprintf("app-%d", i%deployments)
				hash := fmt.Sprintf("%010x", d.rng.Int64N(1<<40))
				namespace := fmt.Sprintf("team-%d", i%10)
				old := pods[i%deployments]
				all := make([]*corev1.Pod, replicas)
				slice := &discoveryv1.EndpointSlice{AddressType: "IPv4", Endpoints: make([]discoveryv1.Endpoint, replicas)}
				slice.Name = app + "-slice"
				slice.Namespace = namespace
				for r := range all {
					all[r] = d.pod(namespace, app, hash)
					var before *corev1.Pod
					if old != nil {
						before = old[r]
					}
					d.replace(before, all[r])
					slice.Endpoints[r] = discoveryv1.Endpoint{
						Addresses: []string{all[r].Status.PodIP}, NodeName: &all[r].Spec.NodeName,
						TargetRef: &corev1.ObjectReference{Kind: "Pod", Namespace: namespace, Name: all[r].Name, UID: all[r].UID},
					}
					d.put("/registry/endpointslices/"+namespace+"/"+slice.Name, "EndpointSlice", slice)
				}
				pods[i%deployments] = all
			}
			d.compact()
			now.Advance(5 * time.Minute)
		}
		require.NoError(b, a.Close())
		a, err = history.OpenReadOnly(cfg) // Reopen, so that everything is on disk.
		require.NoError(b, err)
		usage, err := a.Usage(b.Context())
		require.NoError(b, err)
		disk, err := a.DiskUsage()
		require.NoError(b, err)
		require.GreaterOrEqual(b, int(usage["pods"].Versions), deployments*replicas*updates*4)
		b.ReportMetric(float64(d.versions), "versions")
		b.ReportMetric(float64(d.rawBytes)/(1<<20), "plain-MiB")
		b.ReportMetric(float64(disk)/(1<<20), "MiB")
		b.ReportMetric(100*float64(disk)/float64(d.rawBytes), "%plain")
		require.NoError(b, a.Close())
		require.NoError(b, state.Close())
	}
}
