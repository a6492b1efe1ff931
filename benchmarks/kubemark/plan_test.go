//go:build linux

package main

import (
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLoadFitsMachine(t *testing.T) {
	for processors, want := range map[int][]int{2: {20, 200, 2}, 64: {100, 1000, 10}} {
		p, err := parse(nil, processors)
		require.NoError(t, err)
		require.Equal(t, want, []int{p.nodes, p.pods, int(p.rate)})
	}
}

func TestMissingPrograms(t *testing.T) {
	p, err := parse([]string{"-store=all", "-bin=pebbledash=true", "-bin=kube-scheduler=true"}, 2)
	require.NoError(t, err)
	require.Equal(t, []string{"etcd", hollowNodes, "kube-apiserver", "kube-controller-manager"}, p.missingPrograms())
}

func TestNodeProgram(t *testing.T) {
	for flags, want := range map[string]string{
		"":                   hollowNodes,
		"-try":               kwokProgram,
		"-search":            kwokProgram,
		"-bin=kubemark=true": kubemarkProgram,
		"-bin=kubemark=true -bin=hollow-nodes=true": hollowNodes,
	} {
		p, err := parse(strings.Fields(flags), 2)
		require.NoError(t, err)
		require.Equal(t, want, p.nodeProgram(), flags)
	}
}

// Root is needed exactly if a disk is limited.
func TestLimitsDisks(t *testing.T) {
	for flags, want := range map[string]bool{
		"": false, "-try": false, "-search": false, "-scenarios=killed-leader": false,
		"-scenarios=runaway": true, "-try -disk-mb=5": true, "-search -disk-iops=500": true,
	} {
		p, err := parse(strings.Fields(flags), 2)
		require.NoError(t, err)
		require.Equal(t, want, p.limitsDisks(), flags)
	}
}

func TestRefusedFlags(t *testing.T) {
	const endpoint = "-endpoints=http://127.0.0.1:1"
	for _, c := range [][2]string{
		{"-nodes=2 -pods=201", "too many for -nodes"},
		{"-nodes=0", "positive"},
		{"-rate=-1", "positive"},
		{"-load=0", "between"},
		{"-members=2", "1 or 3"},
		{"more", "unexpected argument"},
		{"-during=no", "unknown operation"},
		{"-during=grow -store=all", "neither"},
		{"-store=both,etcd", "repeated"},
		{"-store=external", "needs -endpoints"},
		{"-scenarios=no", "unknown scenario"},
		{"-scenarios=all -members=1", "requires -members=3"},
		{"-disk-mb=1 -scenarios=killed-leader", "requires slow-disk"},
		{"-disk-mb=0", "positive"},
		{"-disk-mb=1 -during=grow", "limited disks"},
		{endpoint + " -disk-iops=9", "cannot limit"},
		{"-kubelet=real", "hollow or kwok"},
		{"-nodes=2000", "with -kubelet=kwok"},
		{"-ordinary -pods=5", "-pods does not apply to -ordinary"},
		{"-ordinary -try", "-try does not apply to -ordinary"},
		{"-ordinary -store=all", "takes only"},
		{"-mirror -store=pebbledash", "only the store etcd"},
		{"-mirror -scenarios=all", "a mirror does not work"},
		{"-try -search", "exclude"},
		{"-try -store=both", "one store"},
		{"-try -pods=5", "-pods does not apply to -try"},
		{"-search -scenarios=all", "-scenarios does not apply to -search"},
		{"-search -kubelet=hollow", "requires -kubelet=kwok"},
		{"-search -growth=1", "between"},
		{"-search -nodes=20 -max-nodes=10", "-nodes <= -max-nodes"},
		{"-search -for=2s", "raise -for"},
		{"-growth=3", "without -search"},
		{"-disk-iops=9 -scenarios=runaway", "requires slow-disk"},
		{"-endpoints=127.0.0.1:1", "want http://HOST:PORT"},
		{endpoint + " -cacert=ca.crt", "https"},
		{endpoint + " -store=both", "needs external"},
		{endpoint + " -scenarios=runaway", "flood"},
		{endpoint + " -members=3", "does not apply"},
	} {
		_, err := parse(strings.Fields(c[0]), 2)
		require.ErrorContains(t, err, c[1], c[0])
	}
}

func TestTypedValues(t *testing.T) {
	p, err := parse([]string{"-store=pebbledash, etcd", "-store=released", "-scenarios=slow-disk, runaway", "-for=5min", "-nodes=010"}, 2)
	require.NoError(t, err)
	require.Equal(t, []string{storePebbledash, storeEtcd, storeReleased}, p.stores)
	require.Len(t, p.scenarios, 3)
	require.Equal(t, 5*time.Minute, p.steady)
	require.Equal(t, 10, p.nodes)
	for arg, want := range map[string]string{
		"-nodes=5k": "whole number", "-disk-mb=125M": "without a unit", "-mirror=yes": "1 for yes", "-load=NaN": "write a number",
		"-for=5": "not a duration", "-dir=~/disk": "$HOME", "-bin=etcd=~/etcd": "$HOME", "-name=../etcd": "no path",
		"-store=pebbledash etcd": "unknown or repeated store", "etcd": "unexpected argument",
	} {
		_, err := parse([]string{arg}, 2)
		require.ErrorContains(t, err, want, arg)
	}
}

func TestMakeKeepsListsWhole(t *testing.T) {
	out, err := exec.CommandContext(t.Context(), "make", "-n", "-C", "../..", "kubemark", "STORE=pebbledash, etcd").CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.Contains(t, string(out), "'-store=pebbledash, etcd'")
}
