@load_balancer
Feature: Virtual addresses
  P4: no external load balancer is needed. A Service has one virtual address in the cluster's own network, one node
  answers for it, and traffic is shared out over the Pods behind it. P3: the loss of any node leaves the site available,
  the node that answers for its address included.

  Rule: A virtual address comes from the pool

    @acceptance @P4
    Scenario: A Service gets an address of the pool
      When a Service of type LoadBalancer is made
      Then it gets an address of the pool

    @acceptance @P4
    Scenario: Two Services get two addresses
      When two Services of type LoadBalancer are made
      Then each of them gets an address of the pool of its own

    @disruptive @P4
    Scenario: A full pool leaves assigned addresses alone
      Given Services that hold all addresses of the pool
      When a Service of type LoadBalancer is made
      Then its events say that no address is left
      And the other Services keep their addresses

  Rule: One node answers for a virtual address

    @acceptance @P4
    Scenario: kube-proxy leaves ARP to the announcer
      Then kube-proxy is configured with strictARP

    @acceptance @P4
    Scenario: One node answers ARP
      When the segment is asked by ARP who has the site's virtual address
      Then exactly one node of the cluster answers

    @acceptance @P3 @P4
    Scenario: Another node can take the address over
      Then more than one node can announce the site's virtual address

  Rule: Traffic is shared out

    @acceptance @P4
    Scenario: Traffic reaches every replica
      When visitors call the site's virtual address
      Then no visit fails and every replica serves its share

  Rule: Nobody has changed it since it was built

    @acceptance @P4
    Scenario: The load balancer is configured as declared
      Then a build would change nothing about the load balancer
