package documents

import (
	"fmt"
	"math/rand/v2"
	"time"
)

// epoch is the creation time of the first object.
var epoch = time.Date(2026, time.January, 1, 0, 0, 0, 0, time.UTC)

// Pod returns version v of pod i, with exactly the given size in bytes. Versions of a pod differ in their status.
func Pod(i, v, size int) []byte {
	rng := rand.New(rand.NewPCG(uint64(i), 1))
	uid, owner := uid(rng), uid(rng)
	now := epoch.Add(time.Duration(i+10*v) * time.Second).Format(time.RFC3339)
	b := make([]byte, 0, size+1<<10)
	b = fmt.Appendf(b, `{"kind":"Pod","apiVersion":"v1","metadata":{"name":"web-%d-%05x","generateName":"web-%d-","namespace":"namespace-%d","uid":"%s","generation":%d,"creationTimestamp":"%s","labels":{"app":"web-%d","pod-template-hash":"%08x"},"ownerReferences":[{"apiVersion":"apps/v1","kind":"ReplicaSet","name":"web-%d","uid":"%s","controller":true,"blockOwnerDeletion":true}]`,
		i%100, rng.Uint32()>>12, i%100, i%50, uid, v+1, now, i%100, rng.Uint32(), i%100, owner)
	b = fmt.Appendf(b, `},"status":{"phase":"Running","observedGeneration":%d,"hostIP":"10.0.%d.%d","podIP":"10.%d.%d.%d","qosClass":"Burstable","startTime":"%s"`,
		v+1, i>>8&255, i&255, 64+i>>16&63, i>>8&255, i&255, now)
	for _, condition := range []string{"PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled"} {
		b = fmt.Appendf(b, `,{"type":"%s","status":"True","observedGeneration":%d,"lastProbeTime":null,"lastTransitionTime":"%s"}`, condition, v+1, now)
	}
	// Pad with volumes, containers and managed fields. The padding is nearly the same in all objects; only names and
	// IDs differ.
	for n := 0; len(b) < size; n++ {
		b = fmt.Appendf(b, `,{"name":"container-%d","image":"registry.example.com/team-%d/web@sha256:%016x%016x","resources":{"limits":{"cpu":"500m","memory":"256Mi"},"requests":{"cpu":"100m","memory":"128Mi"}},"volumeMounts":[{"name":"kube-api-access-%05x","readOnly":true,"mountPath":"/var/run/secrets/kubernetes.io/serviceaccount"}],"terminationMessagePath":"/dev/termination-log","terminationMessagePolicy":"File","imagePullPolicy":"IfNotPresent","containerID":"containerd://%016x%016x%016x%016x"}`,
			n, i%20, rng.Uint64(), rng.Uint64(), rng.Uint32()>>12, rng.Uint64(), rng.Uint64(), rng.Uint64(), rng.Uint64())
		b = append(b, `,{"manager":"kubelet","operation":"Update","apiVersion":"v1","fieldsType":"FieldsV1","fieldsV1":{"f:status":{"f:conditions":{"k:{\"type\":\"ContainersReady\"}":{".":{},"f:lastProbeTime":{},"f:lastTransitionTime":{},"f:status":{},"f:type":{}}},"f:containerStatuses":{},"f:hostIP":{},"f:phase":{},"f:podIP":{},"f:startTime":{}}},"subresource":"status"}`...)
	}
	return b[:size]
}

// The sizes of the objects that the "mix" benchmark writes.
const (
	LeaseBytes = 870
	EventBytes = 900
	NodeBytes  = 10_000
)

// Lease returns version v of the lease of node i.
func Lease(i, v int) []byte {
	rng := rand.New(rand.NewPCG(uint64(i), 2))
	return padOrTruncate(LeaseBytes, fmt.Appendf(nil,
		`{"kind":"Lease","apiVersion":"coordination.k8s.io/v1","metadata":{"name":"node-%d","namespace":"kube-node-lease","uid":"%s","creationTimestamp":"%s","ownerReferences":[{"apiVersion":"v1","kind":"Node","name":"node-%d","uid":"%s"}]},"spec":{"holderIdentity":"node-%d","leaseDurationSeconds":40,"renewTime":"%s"}}`,
		i, uid(rng), epoch.Format(time.RFC3339), i, uid(rng), i, epoch.Add(time.Duration(v)*10*time.Second).Format(time.RFC3339Nano)))
}

// Event returns event number i.
func Event(i int) []byte {
	rng := rand.New(rand.NewPCG(uint64(i), 3))
	now := epoch.Add(time.Duration(i) * time.Second).Format(time.RFC3339)
	return padOrTruncate(EventBytes, fmt.Appendf(nil,
		`{"kind":"Event","apiVersion":"v1","metadata":{"name":"web-%d.%016x","namespace":"namespace-%d","uid":"%s","creationTimestamp":"%s"},"involvedObject":{"kind":"Pod","namespace":"namespace-%d","name":"web-%d","uid":"%s","apiVersion":"v1","fieldPath":"spec.containers{web}"},"reason":"Pulled","message":"Container image \"registry.example.com/team/web\" already present on machine","source":{"component":"kubelet","host":"node-%d"},"firstTimestamp":"%s","lastTimestamp":"%s","count":1,"type":"Normal","reportingComponent":"kubelet","reportingInstance":"node-%d"}`,
		i, rng.Uint64(), i%50, uid(rng), now, i%50, i, uid(rng), i, now, now, i))
}

// Node returns version v of node i.
func Node(i, v int) []byte {
	const nodes = 1 << 24 // an offset, so that node i differs from pod i
	return Pod(nodes+i, v, NodeBytes)
}

func uid(r *rand.Rand) string {
	a, b := r.Uint64(), r.Uint64()
	return fmt.Sprintf("%08x-%04x-4%03x-%04x-%012x", a>>32, a>>16&0xffff, a&0xfff, b>>48, b&0xffffffffffff)
}

// padOrTruncate returns b, truncated or padded with spaces to the given size.
func padOrTruncate(size int, b []byte) []byte {
	for len(b) < size {
		b = append(b, ' ')
	}
	return b[:size]
}
