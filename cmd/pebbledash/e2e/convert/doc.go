// Package convert tests the conversion of real etcd clusters in place, the way back, "pebbledash check", upgrades, and what tools
// do with the folder member/. It has only tests.
//
// PEBBLEDASH_ETCD names another etcd than the usual one. storage/convert tests a kill at each step.
package convert
