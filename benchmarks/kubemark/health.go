//go:build linux

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
)

// node has the fields of a node that show its readiness.
type node struct {
	Metadata struct{ Name string }
	Status   struct{ Conditions []condition }
}

type condition struct{ Type, Status string }

func (n node) isReady() bool { return slices.Contains(n.Status.Conditions, condition{"Ready", "True"}) }

// health records the harm to nodes and controllers during a scenario.
type health struct {
	notReady      map[string]bool // the names of the nodes that were not ready at some time
	lostElections int
}

// observe records until ctx is done, or a controller fails.
func (h *health) observe(ctx context.Context, c *cluster) error {
	var watcher sync.WaitGroup
	defer watcher.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watcher.Go(func() {
		for admin := newClient(c, nil); ctx.Err() == nil; pause(ctx, time.Second) {
			if resp, err := admin.Get(ctx, "/api/v1/nodes?watch=true&resourceVersion=0"); err == nil {
				h.readNodeEvents(resp.Body)
				_ = resp.Body.Close()
			}
		}
	})
	for pause(ctx, 250*time.Millisecond) {
		if err := h.restartDeposed(c.others); err != nil {
			return err
		}
	}
	return nil
}

func (h *health) readNodeEvents(watch io.Reader) {
	for events := json.NewDecoder(watch); ; {
		var e struct{ Object node }
		if events.Decode(&e) != nil {
			return
		}
		if !e.Object.isReady() {
			h.notReady[e.Object.Metadata.Name] = true
		}
	}
}

// restartDeposed restarts the programs that have exited because they lost their leader's lease, as a kubelet would.
// Any other exit is an error.
func (h *health) restartDeposed(programs []*child) error {
	for _, p := range programs {
		exit := p.CheckRunning()
		if exit == nil {
			continue
		}
		log, err := os.ReadFile(p.log())
		if err != nil || !strings.Contains(strings.ToLower(string(log)), "failed to renew lease") {
			return exit
		}
		h.lostElections++
		// Begin a new log, so that this line does not explain the next exit too.
		if err := os.Rename(p.log(), fmt.Sprint(p.log(), ".", p.Cmd.Process.Pid)); err != nil {
			return err
		}
		if err := p.start(); err != nil {
			return err
		}
	}
	return nil
}
