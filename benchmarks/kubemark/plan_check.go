//go:build linux

package main

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
)

const (
	maxHollowNodes = 1000
	maxKwokNodes   = 100_000
)

// checkMode refuses the flags that do not apply to -ordinary, to -try, to -search, or to a run with none of them.
func (p *plan) checkMode(isSet map[string]bool) error {
	searchFlags := []string{"growth", "max-nodes", "max-rate"}
	loadFlags := []string{"scenarios", "during", "load", "pods", "watchers"}
	mode := "a run without -search"
	refused := searchFlags
	switch {
	case p.isOrdinary && (slices.Contains(p.stores, storeSplit) || slices.Contains(p.stores, storeExternal)):
		return errors.New("-ordinary takes only the stores pebbledash, released, etcd and etcd+mirror")
	case p.isOrdinary:
		mode = "-ordinary"
		refused = slices.Concat(searchFlags, loadFlags, []string{"try", "search", "kubelet", "nodes", "members", "rate"})
	case p.isTry && p.isSearch:
		return errors.New("-try and -search exclude each other")
	case p.isTry && len(p.stores) > 1:
		return errors.New("-try takes one store")
	case p.isTry:
		mode = "-try"
		refused = slices.Concat(searchFlags, loadFlags, []string{"rate", "for", "turns"})
	case p.isSearch && !p.usesKwok():
		return errors.New("-search requires -kubelet=kwok")
	case p.isSearch && !(p.growth >= 1.1 && p.growth <= 10):
		return errors.New("-growth must be between 1.1 and 10")
	case p.isSearch && (p.nodes > p.maxNodes || p.maxNodes > maxKwokNodes || p.rate > p.maxRate):
		return fmt.Errorf("-search needs -nodes <= -max-nodes <= %d, and -rate <= -max-rate", maxKwokNodes)
	case p.isSearch && (p.steady < leaseInterval || p.rate*p.steady.Seconds() < 10):
		return fmt.Errorf("a step of -search must last %v and create 10 pods; raise -for or -rate", leaseInterval)
	case p.isSearch:
		mode = "-search"
		refused = loadFlags
	}
	for _, name := range refused {
		if isSet[name] {
			return fmt.Errorf("-%s does not apply to %s", name, mode)
		}
	}
	return nil
}

// podsPerNode limits the pods on a node. It is below the kubelet's limit of 110, to leave room for rollouts.
const podsPerNode = 100

func (p *plan) check() error {
	op := operations[p.operationName]
	switch {
	case p.load < 0.01 || p.load > 10:
		return errors.New("-load must be between 0.01 and 10")
	case p.name != filepath.Base(p.name) || !filepath.IsLocal(p.name) || p.name == ".":
		return fmt.Errorf("-name=%s must be the name of a folder, and no path; -dir sets its place", p.name)
	case p.kubelet != kubeletHollow && !p.usesKwok():
		return errors.New("-kubelet must be hollow or kwok")
	case p.steady < 0 || p.watchers < 0:
		return errors.New("-for and -watchers must not be negative")
	case p.nodes < 1 || p.pods < 1 || p.turns < 1 || p.rate <= 0:
		return errors.New("-nodes, -pods, -turns and -rate must be positive")
	case p.nodes > maxKwokNodes || (p.nodes > maxHollowNodes && !p.usesKwok()):
		return fmt.Errorf("-nodes must be at most %d, or %d with -kubelet=kwok", maxHollowNodes, maxKwokNodes)
	case p.pods > p.nodes*podsPerNode:
		return fmt.Errorf("-pods=%d is too many for -nodes: each node can run at most %d pods", p.pods, podsPerNode)
	case p.members != 1 && p.members != 3:
		return errors.New("-members must be 1 or 3")
	case p.operationName != "" && op.members == 0:
		return fmt.Errorf("unknown operation in -during=%s; see -help", p.operationName)
	case p.operationName != "" && op.members != p.members:
		return fmt.Errorf("-during=%s requires -members=%d", p.operationName, op.members)
	}
	dir, err := filepath.Abs(filepath.Join(p.dir, p.name))
	if err != nil {
		return err
	}
	p.dir = dir
	return nil
}

// checkCombinations refuses the flags that this run could not obey.
func (p *plan) checkCombinations(isSet map[string]bool) error {
	hasExternal := slices.Contains(p.stores, storeExternal)
	hasScenarios := len(p.scenarios) > 0
	switch {
	case hasExternal != (p.external.endpoints != ""):
		return errors.New("-endpoints needs external in -store, and external needs -endpoints")
	case hasExternal && (hasScenarios || p.operationName != ""):
		return errors.New("-scenarios and -during stop or flood a store, so they do not work with -endpoints")
	case p.hasMirror() && (hasExternal || hasScenarios || p.isSearch || p.operationName != "" || p.limitsDisks()):
		return errors.New("a mirror does not work with -endpoints, -scenarios, -search, -during or limited disks")
	case p.isOnlyExternal() && isSet["members"]:
		return errors.New("-members does not apply to an external store; list its members in -endpoints")
	case p.operationName != "" && (hasScenarios || slices.Contains(p.stores, storeSplit)):
		return errors.New("-during works neither with -scenarios nor with " + storeSplit)
	case p.operationName != "" && p.limitsDisks():
		return errors.New("-during does not work on limited disks")
	case p.members == 1 && slices.ContainsFunc(p.scenarios, func(s scenario) bool { return s.killsLeader }):
		return errors.New("the scenario killed-leader requires -members=3")
	case (isSet["disk-mb"] && p.diskMB < 1) || (isSet["disk-iops"] && p.diskWrites < 2):
		return errors.New("-disk-mb must be positive, and -disk-iops at least 2")
	case hasExternal && p.limitsDisks():
		return errors.New("-disk-mb and -disk-iops cannot limit an external store")
	case isSet["disk-mb"] && !p.limitsDisks():
		return errors.New("-disk-mb requires slow-disk, event-storm or runaway in -scenarios")
	case isSet["disk-iops"] && hasScenarios && !slices.ContainsFunc(p.scenarios, func(s scenario) bool { return s.limitsWrites }):
		return errors.New("-disk-iops requires slow-disk in -scenarios")
	}
	return nil
}
