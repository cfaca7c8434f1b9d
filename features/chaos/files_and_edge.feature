@chaos @drill
Feature: Files wait for their server, and the public for the tunnel
  P7: files persist on NFS, which is one server: what is written while it is away waits and is not lost. P9: the site is
  public through one connector, without which the inside goes on. P12: what is configured survives a cold start.
  P14: so does every confirmed write.

  Background:
    Given visitors and editors at work

  Rule: A file server that comes back is waited for

    @P7 @power_cut @core
    Scenario: The file server loses its power for half a minute
      When the file server loses its power for half a minute
      Then the files are there again within the time that the target's timers allow
      And the data are there throughout
      And no acknowledged write is lost, doubled or changed
      And the target is whole again by itself

    @P7
    Scenario: The file server's disk is full
      When "file server" has the fault "export full" for 20 seconds
      Then visitors notice nothing
      And no acknowledged write is lost, doubled or changed
      And the target is whole again by itself

  Rule: The public comes by the tunnel alone

    @P9 @power_cut @short @core
    Scenario: The connector of the tunnel loses its power
      When the connector of the tunnel loses its power
      Then the public host is there again within the time that the target's timers allow
      And the virtual address is there throughout, unless it is on that machine with a page cache
      And no acknowledged write is lost, doubled or changed
      And the target is whole again by itself

    @P9 @short
    Scenario: The connector of the tunnel is killed
      When the connector of the tunnel is killed
      Then the public host is there again within the time that the target's timers allow
      And the virtual address is there throughout
      And the target is whole again by itself

  Rule: cloudflared gives up connections to a node that has died

    @P9 @power_cut
    Scenario: Public requests do not wait for a dead worker
      When a worker that public requests have used before is without power for 90 s
      Then no request to the public host waits longer than 20 s
      And none fails later than 20 s after the Service has dropped the dead replica
      And the target is whole again by itself

    @P9 @power_cut
    Scenario: Public requests do not wait for the node that announced the virtual address
      When the node that announces the virtual address is without power for 90 s
      Then no request to the public host waits longer than 20 s
      And none fails later than 20 s after the Service has dropped the dead replica
      And the target is whole again by itself

  Rule: All that was acknowledged outlives a cold start

    @P12 @P14 @power_cut @core
    Scenario: Everything loses its power at once
      When everything loses its power at once
      Then visitors are served again within the time that the target's timers allow
      And the data are there again within the time that the target's timers allow
      And no acknowledged write is lost, doubled or changed
      And the target is whole again by itself
