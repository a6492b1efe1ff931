// Package layouts tests that commands find the member on their machine, as kubeadm, systemd and the chart lay it out.
// Each test has its own /etc, /var/lib and network, so it needs root. The package has only tests.
package layouts
