//go:build linux

package main

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
)

// request is a kind of request, as labeled in kube-apiserver's metrics.
type request struct{ verb, resource, scope string }

func (r request) String() string {
	if r.verb == "LIST" {
		return r.verb + " " + r.resource + ", " + r.scope
	}
	return r.verb + " " + r.resource
}

// requestOf returns the kind of request that the metric labels describe, or "" if the series should be ignored.
func requestOf(labels map[string]string) string {
	verb := labels["verb"]
	resource := labels["resource"]
	// No SLO covers long-running requests or requests without a resource.
	if verb == "WATCH" || verb == "CONNECT" || resource == "" {
		return ""
	}
	// kube-apiserver uses the verb DELETE for both single objects and collections. No SLO covers the deletion of a
	// collection.
	if verb == "DELETE" && labels["scope"] != "resource" {
		verb = verbDeleteCollection
	}
	if sub := labels["subresource"]; sub != "" {
		resource += "/" + sub
	}
	return strings.Join([]string{verb, resource, labels["scope"]}, "\t")
}

const verbDeleteCollection = "DELETECOLLECTION"

// leaseRenewal is the result of requestOf for the renewal of a lease.
const leaseRenewal = "PUT\tleases\tresource"

func parseRequest(key string) request {
	parts := strings.SplitN(key, "\t", 3)
	return request{parts[0], parts[1], parts[2]}
}

// slo returns the name of the Kubernetes SLO that covers r, or "" if there is none.
func (r request) slo() string {
	switch {
	case r.verb == verbDeleteCollection:
		return ""
	case r.verb == "GET" || (r.verb == "LIST" && r.scope == "resource"):
		return "reads of one object"
	case r.verb != "LIST":
		return "changes"
	case r.scope == "namespace":
		return "lists of a namespace"
	default:
		return "lists of the cluster"
	}
}

// slos lists the SLOs in the order of the report's table, with their bounds in seconds.
var slos = []struct {
	name  string
	bound float64
}{
	{"changes", 1},
	{"reads of one object", 1},
	{"lists of a namespace", 5},
	{"lists of the cluster", 30},
	{podStartup, podStartBound.Seconds()},
}

const podStartup = "start of a pod"

// latency holds the durations of one kind of request.
type latency struct {
	Request  request
	Count    float64
	P50, P99 float64 // seconds
}

// minCount is the minimum number of requests for a meaningful 99th percentile.
const minCount = 20

// worst returns the kind of request with the highest p99 latency among those that the SLO covers. It ignores kinds with
// fewer than minCount requests.
func worst(all []latency, slo string) (latency, bool) {
	of := slices.DeleteFunc(slices.Clone(all), func(l latency) bool {
		return l.Request.slo() != slo || l.Count < minCount
	})
	if len(of) == 0 {
		return latency{P99: math.NaN()}, false
	}
	return slices.MaxFunc(of, func(a, b latency) int { return cmp.Compare(a.P99, b.P99) }), true
}

// verdict describes in words whether a latency meets an SLO's bound.
func verdict(seconds, bound float64) string {
	switch {
	case math.IsNaN(seconds):
		return "not measured"
	case seconds <= bound:
		return "kept"
	default:
		return fmt.Sprintf("broken %.1f times over", seconds/bound)
	}
}
