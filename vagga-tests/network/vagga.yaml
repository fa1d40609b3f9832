# Each process is a machine of its own, with an address and a name; one of them looks after the wires.
containers:
  busybox: { setup: [ !Tar { url: ./busybox.tar } ] }

commands:

  pair: !Supervise
    description: A web server and a client that knows it by name
    children:
      web:
        !Command
        container: busybox
        network: { ip: 172.23.0.1, hostname: www }
        run: |
          hostname; ip -4 -o addr show eth0; ip route
          while true; do echo "I am $(hostname)" | nc -l -p 80; done
      client: !Command
        container: busybox
        network: { ip: 172.23.0.2 }
        run: |
          for name in www web; do
              until nc -w 2 $name 80 </dev/null | grep I; do sleep 0.1; done
          done
          ping -c 1 -W 2 172.23.0.254 >/dev/null && echo router
          ls /sys/class/net >/dev/null; ip -o link | wc -l

  bridge: !Supervise
    description: What the process that looks after the wires sees of the others
    children:
      a: !Command { container: busybox, network: { ip: 172.23.0.1 }, run: [sleep, "4242"] }
      two words: !Command { container: busybox, network: { ip: 172.23.0.2 }, run: [sleep, "4242"] }
      boss: !BridgeCommand
        container: busybox
        user-id: 7
        run: |
          ls /tmp/vagga/namespaces
          cat /tmp/vagga/network
          ip -4 -o addr show children
          ping -c 1 -W 2 a >/dev/null && echo reached
          id -u
          nsenter --net=/tmp/vagga/namespaces/net.172.23.0.2 ip -4 -o addr show eth0

  # Networks that cannot be: nothing starts.

  outside: !Supervise
    children:
      a: !Command { container: busybox, network: { ip: 10.0.0.1 }, run: [touch, /work/ran] }
  twice: !Supervise
    children:
      a: !Command { container: busybox, network: { ip: 172.23.0.1 }, run: [touch, /work/ran] }
      b: !Command { container: busybox, network: { ip: 172.23.0.1 }, run: [touch, /work/ran] }
  both: !Supervise
    isolate-network: true
    children:
      a: !Command { container: busybox, network: { ip: 172.23.0.1 }, run: [touch, /work/ran] }

  # With `vagga _create_netns` they reach the outside, and the outside reaches port 8000.

  published: !Supervise
    description: A web server on port 8000 of the gateway
    children:
      web:
        !Command
        container: busybox
        network: { ip: 172.23.0.1, ports: { 8000: 80 } }
        run: |
          cp /etc/resolv.conf /work/resolv
          ping -c 1 -W 2 172.23.255.1 >/dev/null && touch /work/web-outside
          touch /work/started
          while true; do echo answer | nc -l -p 80; done
      client: !Command
        container: busybox
        network: { ip: 172.23.0.2 }
        run: "ping -c 1 -W 2 172.23.255.1 >/dev/null && touch /work/outside; exec sleep 4246"
  other: !Supervise
    description: Another network at the same time
    children:
      one: !Command
        container: busybox
        network: { ip: 172.23.0.1 }
        run: "ping -c 1 -W 2 172.23.255.1 >/dev/null && touch /work/other; exec sleep 4246"

  # Without addresses: the network of the host, or one interface and nobody else.

  interfaces: &interfaces !Command
    description: Count the interfaces
    container: busybox
    run: "ip -o link | wc -l"
  isolated: !Command { container: busybox, isolate-network: true, run: "ip -o link | wc -l" }
  isolated-group: !Supervise
    mode: wait-all-successful
    isolate-network: true
    children: { a: *interfaces }
  group: !Supervise
    mode: wait-all-successful
    children: { a: *interfaces, b: *interfaces }
  isolated-pair: !Supervise
    description: A server and a client that share a network with nobody else
    isolate-network: true
    children:
      server: !Command { container: busybox, run: "echo answer > /tmp/x; while true; do nc -l -p 80 < /tmp/x; done" }
      client: !Command
        container: busybox
        run: "until nc -w 1 127.0.0.1 80 < /dev/null | grep -q answer; do sleep 0.1; done"
