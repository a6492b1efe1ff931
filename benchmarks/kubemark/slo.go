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

// requestOf returns the kind of request of one of kube-apiserver's series. It is empty for requests
// without a promise: watches, and requests for no resource.
func requestOf(labels map[string]string) string {
	verb, resource := labels["verb"], labels["resource"]
	if verb == "WATCH" || verb == "CONNECT" || resource == "" {
		return ""
	}
	// The metrics label both single and collection deletes DELETE. No SLO covers collection deletes.
	if verb == "DELETE" && labels["scope"] != "resource" {
		verb = deleteMany
	}
	if sub := labels["subresource"]; sub != "" {
		resource += "/" + sub
	}
	return strings.Join([]string{verb, resource, labels["scope"]}, "\t")
}

const deleteMany = "DELETECOLLECTION"

func parseRequest(key string) request {
	parts := strings.SplitN(key, "\t", 3)
	return request{parts[0], parts[1], parts[2]}
}

// promise returns the name of the promise for a request, or "".
func (r request) promise() string {
	switch {
	case r.verb == deleteMany:
		return ""
	case r.verb == "GET" || r.verb == "LIST" && r.scope == "resource":
		return "reads of one object"
	case r.verb != "LIST":
		return "changes"
	case r.scope == "namespace":
		return "lists of a namespace"
	default:
		return "lists of the cluster"
	}
}

// promises are in the order of the table, with their bounds in seconds.
var promises = []struct {
	name  string
	bound float64
}{
	{"changes", 1},
	{"reads of one object", 1},
	{"lists of a namespace", 5},
	{"lists of the cluster", 30},
	{podStartup, 5},
}

const podStartup = "start of a pod"

// latency holds the durations of one kind of request.
type latency struct {
	Request  request
	Count    float64
	P50, P99 float64 // seconds
}

// minCount is the number of requests that a 99th percentile needs.
const minCount = 20

// worst returns the kind of request with the greatest p99 under a promise, which applies to each kind
// separately.
func worst(all []latency, promise string) (latency, bool) {
	of := slices.DeleteFunc(slices.Clone(all), func(l latency) bool {
		return l.Request.promise() != promise || l.Count < minCount
	})
	if len(of) == 0 {
		return latency{P99: math.NaN()}, false
	}
	return slices.MaxFunc(of, func(a, b latency) int { return cmp.Compare(a.P99, b.P99) }), true
}

// verdict describes in words whether a figure keeps a promise.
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
