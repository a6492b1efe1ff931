package pages

import (
	"encoding/json"
	"expvar"
	"fmt"
	"io"
	"net/http"
	"net/http/pprof"
	"os"
	"runtime"

	"github.com/pebbledash/pebbledash/storage/member"
)

// An Etcd holds the data for the HTTP pages that etcd also serves, such as /version and /metrics.
type Etcd struct {
	// ServerVersion, ClusterVersion and StorageVersion are shown at /version.
	ServerVersion, ClusterVersion, StorageVersion string
	// Metrics serves /metrics.
	Metrics http.Handler
	// Status returns the member's status, which is shown at /debug/vars.
	Status func() member.Status
	// Profiling adds /debug/pprof/.
	Profiling bool
}

// mutexProfileFraction is the sampling rate of the mutex profile: one in five, as in etcd.
const mutexProfileFraction = 5

func (e Etcd) install(m *Mux) {
	m.Handle("/version", GetOnly(e.serveVersion))
	m.Handle("/metrics", e.Metrics)
	m.Handle("/debug/vars", GetOnly(e.serveVars))
	if e.Profiling {
		if runtime.SetMutexProfileFraction(-1) == 0 {
			runtime.SetMutexProfileFraction(mutexProfileFraction)
		}
		m.Handle("/debug/pprof/", http.HandlerFunc(pprof.Index))
		m.Handle("/debug/pprof/cmdline", http.HandlerFunc(serveProgramName))
		m.Handle("/debug/pprof/profile", http.HandlerFunc(pprof.Profile))
		m.Handle("/debug/pprof/symbol", http.HandlerFunc(pprof.Symbol))
		m.Handle("/debug/pprof/trace", http.HandlerFunc(pprof.Trace))
	}
}

// serveProgramName replaces pprof.Cmdline. It omits the arguments, which may contain secrets.
func serveProgramName(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	_, _ = io.WriteString(w, os.Args[0])
}

// serveVars serves the process's expvars and the status of raft, as etcd does. It omits the command
// line, which may contain secrets.
func (e Etcd) serveVars(w http.ResponseWriter, _ *http.Request) {
	status := e.Status()
	state := "StateFollower"
	if status.Leader == status.MemberID {
		state = "StateLeader"
	}
	raft, err := json.Marshal(struct {
		ID      string `json:"id"`
		Term    uint64 `json:"term"`
		Leader  string `json:"lead"`
		State   string `json:"raftState"`
		Commit  uint64 `json:"commit"`
		Applied uint64 `json:"applied"`
	}{member.FormatID(status.MemberID), status.Term, member.FormatID(status.Leader), state, status.Index, status.AppliedIndex})
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "application/json; charset=utf-8")
	fmt.Fprint(w, "{\n")
	expvar.Do(func(kv expvar.KeyValue) {
		if kv.Key != "cmdline" {
			fmt.Fprintf(w, "%q: %s,\n", kv.Key, kv.Value)
		}
	})
	fmt.Fprintf(w, "%q: %s\n}\n", "raft.status", raft)
}

func (e Etcd) serveVersion(w http.ResponseWriter, _ *http.Request) {
	body, err := json.Marshal(struct {
		Server  string `json:"etcdserver"`
		Cluster string `json:"etcdcluster"`
		Storage string `json:"storage"`
	}{e.ServerVersion, e.ClusterVersion, e.StorageVersion})
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(body)
}
