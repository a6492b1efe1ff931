//go:build linux

package main

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/pebbledash/pebbledash/benchmarks/corpus"
)

// realObjects makes nodes and pods of real sizes from the corpus. It is immutable.
type realObjects struct {
	nodes, pods []*corpus.Object
	// workloads has a template for each of the corpus' deployments.
	workloads []corev1.PodTemplateSpec
}

func loadRealObjects() (*realObjects, error) {
	nodes, err := corpus.Load(corpus.Nodes)
	if err != nil {
		return nil, err
	}
	pods, err := corpus.Load(corpus.Pods)
	if err != nil {
		return nil, err
	}
	o := &realObjects{nodes: nodes, pods: pods}
	isKnown := map[string]bool{}
	for i, recorded := range pods {
		var pod corev1.Pod
		if err := decodeStored(recorded.Copy(seeded(i)).Value(0), &pod); err != nil {
			return nil, err
		}
		if workload, _, _ := strings.Cut(pod.Name, "-"); !isKnown[workload] {
			isKnown[workload] = true
			o.workloads = append(o.workloads, templateOf(&pod))
		}
	}
	return o, nil
}

func seeded(n int) *rand.Rand { return rand.New(rand.NewPCG(1, uint64(n))) }

// storedPrefix begins a value in kube-apiserver's protobuf encoding.
const storedPrefix = "k8s\x00"

// decodeStored decodes a value in kube-apiserver's protobuf encoding.
func decodeStored(value []byte, into interface{ Unmarshal([]byte) error }) error {
	var envelope runtime.Unknown
	if err := envelope.Unmarshal(bytes.TrimPrefix(value, []byte(storedPrefix))); err != nil {
		return err
	}
	return into.Unmarshal(envelope.Raw)
}

// templateOf strips a new pod of the token's volume and the label that Kubernetes has added, and will add again.
func templateOf(pod *corev1.Pod) corev1.PodTemplateSpec {
	const tokenVolume = "kube-api-access-"
	pod.Spec.Volumes = slices.DeleteFunc(pod.Spec.Volumes, func(v corev1.Volume) bool { return strings.HasPrefix(v.Name, tokenVolume) })
	for _, containers := range [][]corev1.Container{pod.Spec.InitContainers, pod.Spec.Containers} {
		for i := range containers {
			c := &containers[i]
			c.VolumeMounts = slices.DeleteFunc(c.VolumeMounts, func(m corev1.VolumeMount) bool { return strings.HasPrefix(m.Name, tokenVolume) })
		}
	}
	delete(pod.Labels, "pod-template-hash")
	return corev1.PodTemplateSpec{ObjectMeta: metav1.ObjectMeta{Labels: pod.Labels, Annotations: pod.Annotations}, Spec: pod.Spec}
}

// withBarePods returns objects that have only the smallest workload. Its pods resemble those of ClusterLoader2.
func (o *realObjects) withBarePods() *realObjects {
	smallest := slices.MinFunc(o.workloads, func(a, b corev1.PodTemplateSpec) int { return a.Size() - b.Size() })
	return &realObjects{nodes: o.nodes, pods: o.pods, workloads: []corev1.PodTemplateSpec{smallest}}
}

// template returns the pods' template of the n-th deployment, with the label app.
func (o *realObjects) template(n int, app string) *corev1.PodTemplateSpec {
	t := o.workloads[n%len(o.workloads)].DeepCopy()
	metav1.SetMetaDataLabel(&t.ObjectMeta, "app", app)
	return t
}

// pod returns the n-th pod that has no deployment.
func (o *realObjects) pod(n int) *corev1.Pod {
	t := o.template(n, "search")
	t.Name = fmt.Sprint("p", n)
	return &corev1.Pod{TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "Pod"}, ObjectMeta: t.ObjectMeta, Spec: t.Spec}
}

// node returns the n-th node. It is ready, and has its own name and IDs.
func (o *realObjects) node(n int) (*corev1.Node, error) {
	recorded := o.nodes[n%len(o.nodes)].Copy(seeded(n))
	node := &corev1.Node{TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "Node"}}
	if err := decodeStored(recorded.Value(recorded.Versions()-1), node); err != nil {
		return nil, err
	}
	node.ObjectMeta = metav1.ObjectMeta{Name: node.Name, Labels: node.Labels, Annotations: node.Annotations}
	node.Status.Addresses = []corev1.NodeAddress{
		{Type: corev1.NodeInternalIP, Address: fmt.Sprintf("198.%d.%d.%d", 18+n/250/250, n/250%250, 1+n%250)},
		{Type: corev1.NodeHostName, Address: node.Name},
	}
	for i := range node.Status.Conditions {
		node.Status.Conditions[i].LastHeartbeatTime = metav1.Now()
		node.Status.Conditions[i].LastTransitionTime = metav1.Now()
	}
	// Only the number of pods limits a node.
	for _, resources := range []corev1.ResourceList{node.Status.Capacity, node.Status.Allocatable} {
		resources[corev1.ResourceCPU] = resource.MustParse("512")
		resources[corev1.ResourceMemory] = resource.MustParse("2Ti")
	}
	return node, nil
}
