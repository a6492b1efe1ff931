//go:build linux

package main

import (
	"context"
	"debug/buildinfo"
	"runtime/debug"
	"strconv"
	"strings"

	"github.com/pebbledash/pebbledash/benchmarks/about"
)

// describe returns a description of the machine, the programs and the command.
func describe(ctx context.Context, p *plan, args []string) (*about.About, error) {
	a := about.New(p.commit, command(args))
	for _, store := range p.stores {
		if store == storeExternal {
			a.Add(store, "%s; Pebbledash needs --etcd-prefix='/*' to give this run's keys their raft groups", p.external.endpoints)
			continue
		}
		versions, err := about.Versions(ctx, p.binaries[programOf[store]])
		if err != nil {
			return nil, err
		}
		a.Add(store, "%s; %s", versions, buildOf(p.binaries[programOf[store]]))
	}
	if p.hasMirror() {
		versions, err := about.Versions(ctx, p.binaries[storePebbledash])
		if err != nil {
			return nil, err
		}
		a.Add(mirrorName, "%s; %s", versions, buildOf(p.binaries[storePebbledash]))
	}
	for _, name := range []string{"kube-apiserver", p.nodeProgram()} {
		version, err := tool(ctx, p.binaries[name], "--version")
		if err != nil {
			return nil, err
		}
		a.Add(name, "%s", strings.TrimSpace(string(version)))
	}
	a.Machine()
	a.Load("before")
	switch {
	case p.isOrdinary:
		a.Add("cluster", "%d kwok nodes, %d pods, of which %d are stored before the measurement", p.nodes, p.pods, ordinaryResidents)
		a.Add("load", "%.3g new pods a second, and then rollouts for %v, beside events, config maps, Secrets and GETs", p.rate, p.steady)
	case p.isTry:
		a.Add("cluster", "%d %s nodes, encrypted Secrets", p.nodes, p.kubelet)
	case p.isSearch:
		a.Add("search", "from %d kwok nodes and %.3g new pods a second, times %.3g in each step of %v", p.nodes, p.rate, p.growth, p.steady)
	default:
		a.Add("cluster", "%d %s nodes, %d pods, encrypted Secrets", p.nodes, p.kubelet, p.pods)
		a.Add("load", "%.3g of the full load for %v, %.3g new pods a second, %d watchers", p.load, p.steady, p.rate, p.watchers)
	}
	if !p.isOnlyExternal() {
		a.Add("members", "%d, with mutual TLS", p.members)
	}
	if p.hasConstantLimits() {
		a.Add("limited disks", "one for each member; MB/s: %s, writes a second: %s", limitText(p.diskMB), limitText(p.diskWrites))
	} else if p.limitsDisks() {
		a.Add("limited disks", "one for each member; %d MB/s; in slow-disk also %d writes a second", p.diskMB, p.diskWrites)
		a.Add("storms", "%d writers of %d KiB", stormWriters, stormObjectBytes>>10)
	}
	if p.operationName != "" {
		a.Add("meanwhile", "%s, as docs/operations describes it", p.operationName)
	}
	if !p.isTry && !p.isSearch {
		a.Add("measured", "%d turns of each; median (least-greatest)", p.turns)
	}
	return a, nil
}

// The kinds of build.
const (
	quickBuild    = "quick build, partly unoptimised"
	plainBuild    = "optimised build"
	profiledBuild = "build optimised with a CPU profile"
	unknownBuild  = "unknown build"
)

// buildOf returns the kind of build that a program is.
func buildOf(path string) string {
	info, err := buildinfo.ReadFile(path)
	if err != nil {
		return unknownBuild
	}
	return buildFrom(info.Settings)
}

func buildFrom(settings []debug.BuildSetting) string {
	build := plainBuild
	for _, s := range settings {
		switch {
		case s.Key == "-gcflags" && strings.Contains(s.Value, "-N"): // Go records only the last -gcflags.
			return quickBuild
		case s.Key == "-pgo":
			build = profiledBuild
		}
	}
	return build
}

func limitText(limit int) string {
	if limit == 0 {
		return "unlimited"
	}
	return strconv.Itoa(limit)
}

// command returns the command line without the flags that run.sh adds.
func command(args []string) string {
	return about.Command("benchmarks/kubemark/run.sh", args, map[string]string{"bin": "", "commit": "", "dir": "", "owner": "", "save": "-save"})
}
